package import Authorization
internal import ClusterKeys
internal import Foundation
package import Sodium

/// Converts between access tokens and their signed texts, which every node of the cluster accepts.
///
/// The primary cluster key signs, and every installed key verifies. A retired key does not, because it may have leaked.
package struct AccessTokenSigner: Sendable {
    private static let signatureBytes = 32

    private let clusterName: String
    private let ring: @Sendable () -> ClusterKeyRing

    package init(clusterName: String, ring: @escaping @Sendable () -> ClusterKeyRing) {
        self.clusterName = clusterName
        self.ring = ring
    }

    package func sign(_ token: AccessToken, for purpose: AccessToken.Purpose) throws -> String {
        let signature = try signature(of: token.claims, purpose, by: ring().primary)
        return Self.prefix(of: purpose) + Data(signature + token.claims).base64EncodedString()
    }

    /// Returns the token, which may have expired, if an installed key has signed it for the purpose.
    package func verify(_ text: String, for purpose: AccessToken.Purpose) -> AccessToken? {
        let prefix = Self.prefix(of: purpose)
        guard text.hasPrefix(prefix), let bytes = Data(base64Encoded: String(text.dropFirst(prefix.count)))
        else { return nil }
        let (given, claims) = (Array(bytes.prefix(Self.signatureBytes)), Array(bytes.dropFirst(Self.signatureBytes)))
        let keys = ring().installed.map(\.key)
        let isSigned = keys.contains { (try? KeyedHash.matches(given, signature(of: claims, purpose, by: $0))) == true }
        return isSigned ? AccessToken(claims: claims) : nil
    }

    /// Names the format, and lets secret scanners recognize a token.
    private static func prefix(of purpose: AccessToken.Purpose) -> String {
        switch purpose {
        case .pull: "pbt1_"
        case .dashboard: "pbd1_"
        }
    }

    /// Each purpose has a key of its own.
    private func signature(of claims: [UInt8], _ purpose: AccessToken.Purpose, by key: ClusterKey) throws -> [UInt8] {
        let derived = try key.derive("\(purpose.rawValue) token \(clusterName)")
        return KeyedHash.hash(claims, key: derived, count: Self.signatureBytes)
    }
}
