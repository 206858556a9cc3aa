internal import ClusterCache
internal import ClusterModel
internal import LayerTransfer
internal import OCI
internal import Snapshots
internal import Transfer

/// A bucket that has only the snapshots of cache mounts, and whose index all nodes know at once.
final class SimulatedBucket: CacheBucket, @unchecked Sendable {
    private var index: [BucketItem.Key: [BucketItem]] = [:]

    let isUsable = true
    let isReadOnly = false
    let hasDrained = false

    /// Runs one round of uploads and a garbage collection.
    func upload(from source: any BucketSource, layers: any LayerStore, isDrain: Bool) async {
        let pins = LayerPins(layers)
        defer { pins.release() }
        var round = UploadRound(bucket: self, since: 0, isDrain: isDrain, pins: pins)
        try? await source.addOffers(to: &round)
        for item in round.offers.flatMap(\.items) {
            let all = (index[item.key] ?? []) + [item]
            let dropped = source.obsolete(among: all)
            index[item.key] = all.filter { !dropped.contains($0) }
        }
    }

    func lookUp(_ keys: [BucketItem.Key]) -> BucketView {
        let items = keys.flatMap { index[$0] ?? [] }
        let contents = (items.flatMap(\.contents) + keys.filter { $0.kind == .layer }).map {
            BucketItem($0, access: .init(.root, .shared), at: 0)
        }
        return BucketView(items + contents)
    }

    func complete(_ items: [BucketItem]) -> [BucketItem] {
        items.filter(lookUp(items.flatMap(\.contents)).isComplete)
    }

    func mayContain(_ key: BucketItem.Key) -> Bool { key.kind == .layer || index[key] != nil }
    func use(_ item: BucketItem) {}
    func catchUp() {}
    func storeRemovals() -> String? { nil }

    // `SimulatedMountDisk` downloads the layers itself.

    func manifest(of layer: Digest) throws -> LayerManifest { throw LayersUnavailable(layer: layer, holdersTried: 1) }

    func fetch(
        _ layer: Digest, part: LayerManifest?, observer: PullObserver, orPull pull: (PeerID) async throws -> Void
    ) throws {
        throw LayersUnavailable(layer: layer, holdersTried: 1)
    }

    func read(blob: Digest, to sink: ([UInt8]) throws -> Void) throws {
        throw LayersUnavailable(layer: blob, holdersTried: 1)
    }
}
