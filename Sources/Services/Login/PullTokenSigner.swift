package import Authorization
internal import ClusterKeys
internal import Foundation
package import Sodium

/// Converts between pull tokens and their signed texts, which every node of the cluster accepts.
///
/// The primary cluster key signs, and every key that still decrypts verifies, so a token survives a key rotation.
package struct PullTokenSigner: Sendable {
    /// Names the format, and lets secret scanners recognize a token.
    private static let prefix = "pbt1_"
    private static let signatureBytes = 32

    private let label: String
    private let ring: @Sendable () -> ClusterKeyRing
    /// Signs at a node without a cluster key, because everybody knows the default key.
    private let ownKey: ClusterKey

    package init(clusterName: String, ring: @escaping @Sendable () -> ClusterKeyRing) throws {
        label = "pull token " + clusterName
        self.ring = ring
        ownKey = try .generate()
    }

    package func sign(_ token: PullToken) throws -> String {
        let current = ring()
        let signature = try signature(of: token.claims, by: current.hasClusterKey ? current.primary : ownKey)
        return Self.prefix + Data(signature + token.claims).base64EncodedString()
    }

    /// Returns the token, which may have expired, if a key that is valid at a Unix time has signed it.
    package func verify(_ text: String, at now: UInt64) -> PullToken? {
        guard text.hasPrefix(Self.prefix), let bytes = Data(base64Encoded: String(text.dropFirst(Self.prefix.count)))
        else { return nil }
        let (given, claims) = (Array(bytes.prefix(Self.signatureBytes)), Array(bytes.dropFirst(Self.signatureBytes)))
        let current = ring()
        let keys = current.hasClusterKey ? current.entries.filter { $0.opens(at: now) }.map(\.key) : [ownKey]
        let isSigned = keys.contains { (try? KeyedHash.matches(given, signature(of: claims, by: $0))) == true }
        return isSigned ? PullToken(claims: claims) : nil
    }

    private func signature(of claims: [UInt8], by key: ClusterKey) throws -> [UInt8] {
        KeyedHash.hash(claims, key: try key.derive(label), count: Self.signatureBytes)
    }
}
