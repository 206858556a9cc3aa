package import ClusterCache
internal import ClusterModel
internal import OCI
internal import Transfer

/// A snapshot of a cache mount in the bucket.
package struct StoredMount: Sendable {
    /// The most nodes whose writes a snapshot lists; the steps of earlier ones run again.
    private static let writersMax = 4_096

    /// What a directory has of the snapshots of one mount.
    struct Merges: Sendable {
        /// The `BucketItem.writers` of those that it contains.
        private(set) var writers: [PeerID: Int64] = [:]
        /// The versions of those that conflict with it.
        var diverged: Set<Digest> = []

        mutating func add(_ more: [PeerID: Int64]) {
            writers.merge(more, uniquingKeysWith: max)
            guard writers.count > writersMax else { return }
            for (node, _) in writers.sorted(by: { $0.value > $1.value }).dropFirst(writersMax) { writers[node] = nil }
        }
    }

    let item: BucketItem
    let key: String
    let generation: MountGeneration
    /// Nil for a mount that is empty or stays on its node.
    let snapshot: TrackedMount.Snapshot?

    var vector: VersionVector { snapshot?.vector ?? VersionVector() }

    /// Decodes an item of the kind `mount`.
    package init(_ item: BucketItem) throws {
        var reader = ByteReader(item.value)
        self.item = item
        key = try reader.readText("key", limit: 2 * Digest.byteCount)
        generation = try MountGeneration(from: &reader)
        let (vector, bytes) = (try VersionVector(from: &reader), try reader.read(UInt64.self))
        guard bytes <= LayerDescriptor.bytesMax else { throw CodecError.outOfRange(field: "size") }
        snapshot = item.contents.first.map {
            .init(layer: LayerDescriptor(id: $0.name, bytes: Int64(bytes)), vector: vector)
        }
    }

    /// Returns the item for a replica's snapshot; `time` is a Unix time in nanoseconds.
    static func item(
        _ name: BucketItem.Key, key: String, _ state: TrackedMount.State, _ snapshot: TrackedMount.Snapshot?,
        writers: [PeerID: Int64], at time: Int64
    ) -> BucketItem {
        let vector = snapshot?.vector ?? VersionVector()
        var writer = ByteWriter()
        writer.append(text: key)
        state.generation.encode(to: &writer)
        vector.encode(to: &writer)
        writer.append(UInt64(snapshot?.layer.bytes ?? 0))
        var item = BucketItem(
            name, version: Digest.of(writer.bytes + "\(time)".utf8),
            access: .init(state.scope, mark: state.mark.union(vector.mark)),
            value: writer.bytes, at: time / 1_000_000_000)
        item.contents = snapshot.map { [.init(.layer, $0.layer.id)] } ?? []
        item.writers = writers
        return item
    }

    func has(_ write: (key: PeerID, value: Int64)) -> Bool { item.writers[write.key] ?? 0 >= write.value }

    /// Whether this snapshot makes another one unnecessary.
    func replaces(_ other: StoredMount) -> Bool {
        let oldest = item.writers.count < Self.writersMax ? 0 : item.writers.values.min() ?? 0
        return key == other.key && generation.id == other.generation.id && vector.covers(other.vector)
            && other.item.writers.allSatisfy { item.writers[$0] ?? oldest >= $1 }
    }
}

/// The latest reset of a cache mount by `--no-cache`, which keeps the bucket's earlier snapshots from coming back.
package struct MountReset: ReplicatedEntry {
    package let key: String
    let generation: MountGeneration

    package func supersedes(_ other: Self) -> Bool { other.encoded.lexicographicallyPrecedes(encoded) }

    /// It starts with the time of the reset.
    package var encoded: [UInt8] {
        var writer = ByteWriter()
        generation.encode(to: &writer)
        writer.append(text: key)
        return writer.bytes
    }
}

extension MountReset {
    package init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        generation = try MountGeneration(from: &reader)
        key = try reader.readText("key", limit: 2 * Digest.byteCount)
        try reader.finish()
    }
}
