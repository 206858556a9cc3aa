internal import Foundation
internal import Sodium

/// The cache scopes that a GitHub Actions runtime token grants to its job.
///
/// The token is only parsed here; the service verifies it.
struct GitHubToken: Sendable, Hashable {
    /// A branch whose caches the job may read, and perhaps write.
    struct Scope: Sendable, Hashable, Decodable {
        private static let writing = 2

        var name: String
        /// A bit mask.
        var permission: Int?

        private enum CodingKeys: String, CodingKey {
            case name = "Scope"
            case permission = "Permission"
        }

        var isWritable: Bool { (permission ?? 0) & Self.writing != 0 }
    }

    private struct Claims: Decodable {
        var ac: String?
    }

    /// The maximum number of scopes used from one token.
    private static let scopesMax = 16

    var scopes: [Scope]

    /// Parses the payload of a JSON Web Token.
    init(_ text: String) throws(CacheOptionError) {
        let parts = text.split(separator: ".", omittingEmptySubsequences: false)
        guard parts.count == 3, let payload = [UInt8](base64URL: String(parts[1])),
            let claims = try? JSONDecoder().decode(Claims.self, from: Data(payload))
        else { throw Self.invalidToken("it is not a JSON Web Token") }
        guard let list = claims.ac else { throw Self.invalidToken("invalid token without access controls") }
        guard let scopes = try? JSONDecoder().decode([Scope].self, from: Data(list.utf8)) else {
            throw Self.invalidToken("failed to parse token access controls")
        }
        self.scopes = Array(scopes.prefix(Self.scopesMax))
    }

    var isReadOnly: Bool { !scopes.contains(where: \.isWritable) }

    /// The last writable scope; as in BuildKit, empty if there is none.
    var writableScope: String { scopes.last(where: \.isWritable)?.name ?? "" }

    private static func invalidToken(_ reason: String) -> CacheOptionError {
        .missing("unusable token for github actions cache: \(reason)", remedy: "pass ACTIONS_RUNTIME_TOKEN unchanged")
    }
}
