internal import Cluster
package import Foundation
package import Gossip
internal import HTTPServing
package import Sodium
internal import SwiftProtobuf

typealias JoinRequest = Peerbuild_Peer_V1_JoinRequest

extension JoinToken {
    /// Returns the headers with which a machine redeems the token; `publicKey` is that of its TLS certificate.
    ///
    /// The signature proves the machine's identity, so that nobody else can repeat its request with a used token.
    package func headers(identity: NodeIdentity, publicKey: [UInt8], labels: [String]) throws -> [String: String] {
        var request: JoinRequest = JoinRequest()
        request.tokenID = id
        request.publicKey = Data(publicKey)
        request.identity = Data(identity.publicKey)
        request.signature = Data(identity.sign(request.statement))
        request.labels = labels
        let bytes: [UInt8] = try request.serializedBytes()
        return ["Authorization": "Bearer " + secret.base64URL, "Join-Request": bytes.base64URL]
    }
}

extension JoinRequest {
    /// A malformed request becomes an empty one, which names no token.
    init(_ http: HTTPServerRequest) {
        let bytes: [UInt8] = [UInt8](base64URL: http.headers["join-request"] ?? "") ?? []
        self = (try? JoinRequest(serializedBytes: bytes)) ?? JoinRequest()
        let bearer: Substring = http.headers["authorization"]?.split(separator: " ").last ?? ""
        secret = Data([UInt8](base64URL: String(bearer)) ?? [])
        remote = http.address
    }

    fileprivate var statement: [UInt8] { Array("peerbuild join \(tokenID) ".utf8) + publicKey }

    var isSigned: Bool { NodeIdentity.verify(Array(signature), of: statement, publicKey: Array(identity)) }
}

/// What a machine gets for its token, as JSON.
package struct JoinResponse: Codable, Sendable {
    /// What every machine gets.
    package struct Cluster: Codable, Sendable {
        /// As `ClusterKeyRing.encoded` writes it.
        package var keyRing: Data
        package var members: [MemberSnapshot]
        /// The settings that must be equal in a cluster but cannot be in its document, by their keys.
        package var settings: [String: [String]]
        package var bucketKey: String?

        package init(keyRing: Data, members: [MemberSnapshot], settings: [String: [String]], bucketKey: String?) {
            self.keyRing = keyRing
            self.members = members
            self.settings = settings
            self.bucketKey = bucketKey
        }
    }

    package var cluster: Cluster
    /// In PEM form.
    package var certificate: String
    /// Only for a signer.
    package var authorityKey: String?

    package init(cluster: Cluster, certificate: String, authorityKey: String?) {
        self.cluster = cluster
        self.certificate = certificate
        self.authorityKey = authorityKey
    }
}
