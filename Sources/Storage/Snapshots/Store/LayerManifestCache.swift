internal import OCI
internal import Transfer

/// A FIFO cache of manifests, bounded by their total number of entries; an entry takes about 300 bytes.
struct LayerManifestCache: Sendable {
    private let entriesMax: Int
    private var manifests: [Digest: LayerManifest] = [:]
    /// Oldest first.
    private var order: [Digest] = []
    private var entries = 0

    init(entriesMax: Int) { self.entriesMax = entriesMax }

    subscript(id: Digest) -> LayerManifest? { manifests[id] }

    /// Inserts a manifest; one that alone exceeds the limit stays until the next insertion.
    mutating func insert(_ manifest: LayerManifest) {
        guard manifests.updateValue(manifest, forKey: manifest.id) == nil else { return }
        order.append(manifest.id)
        entries += manifest.entries.count
        while entries > entriesMax, order.count > 1 {
            entries -= manifests.removeValue(forKey: order.removeFirst())?.entries.count ?? 0
        }
    }

    mutating func remove(_ id: Digest) {
        guard let known = manifests.removeValue(forKey: id) else { return }
        entries -= known.entries.count
        order.removeAll { $0 == id }
    }
}

/// A FIFO cache of merged trees, by chain id.
struct TreeCache: Sendable {
    private static let treesMax = 64

    private var trees: [Digest: MergedTree] = [:]
    /// Oldest first.
    private var order: [Digest] = []

    subscript(chain: Digest) -> MergedTree? { trees[chain] }

    mutating func insert(_ tree: MergedTree, as chain: Digest) {
        guard trees.updateValue(tree, forKey: chain) == nil else { return }
        order.append(chain)
        if order.count > Self.treesMax { trees[order.removeFirst()] = nil }
    }
}
