internal import Foundation
internal import Sodium

/// The text that lets a machine join a cluster: `peerbuild-join-1.CLUSTER.ID.SECRET`.
///
/// It has the certificates of the cluster's CA, so a machine sends the secret only to a server of that cluster.
package struct JoinToken: Sendable {
    private struct Cluster: Codable, Sendable {
        let urls: [String]
        let authority: String
    }

    private static let prefix: String = "peerbuild-join-1"
    private static let idBytes: Int = 6
    private static let secretBytes: Int = 32

    /// The HTTP ports at which it is redeemed, in the order in which they are tried.
    package let urls: [String]
    /// In PEM form.
    package let authority: String
    /// Hex digits, which lists and the audit log show.
    package let id: String
    let secret: [UInt8]

    /// Creates a token with a random ID and secret.
    init(urls: [String], authority: String) {
        self.urls = urls
        self.authority = authority
        id = RandomBytes.make(Self.idBytes).map { String(format: "%02x", $0) }.joined()
        secret = RandomBytes.make(Self.secretBytes)
    }

    package init?(_ text: String) {
        let parts: [String] = text.split(separator: ".", omittingEmptySubsequences: false).map(String.init)
        guard parts.count == 4, parts[0] == Self.prefix, let json = [UInt8](base64URL: parts[1]),
            let cluster = try? JSONDecoder().decode(Cluster.self, from: Data(json)), Self.isID(parts[2]),
            let secret = [UInt8](base64URL: parts[3]), secret.count == Self.secretBytes
        else { return nil }
        urls = cluster.urls
        authority = cluster.authority
        id = parts[2]
        self.secret = secret
    }

    /// Whether a text may be shown as an ID; any other could be a secret in the wrong place.
    package static func isID(_ text: String) -> Bool {
        text.utf8.count == 2 * idBytes && text.allSatisfy(\.isHexDigit)
    }

    func text() throws -> String {
        let cluster: [UInt8] = Array(try JSONEncoder().encode(Cluster(urls: urls, authority: authority)))
        return [Self.prefix, cluster.base64URL, id, secret.base64URL].joined(separator: ".")
    }
}
