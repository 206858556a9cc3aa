package import ClusterCache
internal import ClusterModel
internal import RemoteCache
internal import Tasks

extension BucketClient {
    /// Returns the objects below `NAME/1-KEY-`; nil for a read-only key.
    package func folder(_ name: String) throws -> (any BucketFolder)? {
        guard index.key.signer != nil else { return nil }
        return Folder(
            client: self, prefix: "\(name)/1-\(index.key.fingerprint)-",
            cipher: try index.key.cipher(toWrite: BucketItem.Access(.root, .secret)))
    }
}

private struct Folder: BucketFolder {
    private static let bytesMax: Int = 512 << 20

    let client: BucketClient
    let prefix: String
    let cipher: FrameCipher

    var isUsable: Bool { client.isUsable }
    var isReadOnly: Bool { client.isReadOnly }

    func list() async throws -> [String: Int64] {
        Dictionary(try await client.objects.list(prefix).map { ($0.name, $0.bytes) }) { first, _ in first }
    }

    func read(_ name: String, bytes: Int64) async throws -> [UInt8]? {
        guard bytes <= Self.bytesMax, let sealed = try await client.objects.read(prefix + name, 0..<bytes) else {
            return nil
        }
        return try? await BlockingThread.run { try cipher.open(sealed[...], bytesMax: Self.bytesMax) }
    }

    func write(_ plain: [UInt8], to name: String) async throws {
        try await client.objects.write(prefix + name, BlockingThread.run { try cipher.seal(plain) })
    }

    func delete(_ names: [String]) async throws { try await client.objects.delete(names.map { prefix + $0 }) }
}
