internal import ClusterModel
internal import OCI
internal import RemoteCache
package import Sodium

/// The copy of a cluster's settings, which only the holders of its key can find, read or write.
extension BucketClient {
    /// Twenty versions of the largest size.
    private static let settingsBytesMax: Int = 6 << 20

    /// Returns the copy for this key and cluster name: empty if there is none, and nil if it is damaged.
    package func readSettings(of cluster: String, key: ClusterKey) async throws -> [UInt8]? {
        let (name, cipher): (String, FrameCipher) = try Self.settingsObject(of: cluster, key: key)
        guard let bytes = try await objects.list(name).first(where: \.name.isEmpty)?.bytes else { return [] }
        guard (1...Self.settingsBytesMax).contains(Int(bytes)), let sealed = try await objects.read(name, 0..<bytes)
        else { return nil }
        return try? cipher.open(sealed[...], bytesMax: Self.settingsBytesMax)
    }

    package func writeSettings(_ plain: [UInt8], of cluster: String, key: ClusterKey) async throws {
        let (name, cipher): (String, FrameCipher) = try Self.settingsObject(of: cluster, key: key)
        try await objects.write(name, cipher.seal(plain))
    }

    private static func settingsObject(of cluster: String, key: ClusterKey) throws -> (String, FrameCipher) {
        let secret: [UInt8] = KeyedHash.hash(Array("bucket settings \(cluster)".utf8), key: key.secret)
        return ("settings/1-" + Digest.of(secret).hex.prefix(32), try FrameCipher(secret))
    }
}
