package import ClusterModel
internal import OCI
package import Tasks
package import Transfer

/// Derives snapshots from local layers: merges, diffs, and stacks that overlayfs accepts.
package struct DerivedSnapshots: Sendable {
    private let store: SnapshotStore
    private let account: (any DiskAccount)?

    package init(in store: SnapshotStore, chargedTo account: (any DiskAccount)?) {
        self.store = store
        self.account = account
    }

    /// Applies each chain's changes on top of the chains before it (BuildKit's merge op).
    ///
    /// The result stacks the layers. Duplicates are kept, so that a later `diff` recognises the lower chains as
    /// ancestors. If there are too many layers, only the uppermost of each duplicate is kept, which gives the same
    /// tree. If there are still too many, adjacent layers are combined.
    ///
    /// - Throws: `SnapshotError.tooManyLayers` if too many layers delete files or belong to images.
    package func merge(_ chains: [LayerChain]) throws -> LayerChain {
        // An op can name one input a million times, so duplicates are dropped before the layers are copied.
        let count = chains.reduce(0) { $0 + $1.layers.count }
        guard count >= SnapshotStore.layersMax else { return LayerChain(chains.flatMap(\.layers)) }
        var seen: Set<Digest> = []
        var upper: [LayerDescriptor] = []
        for chain in chains.reversed() {
            for layer in chain.layers.reversed() where seen.insert(layer.id).inserted { upper.append(layer) }
        }
        upper.reverse()
        guard upper.count >= SnapshotStore.layersMax else { return LayerChain(upper) }
        let flat = try flattened(upper)
        guard flat.count < SnapshotStore.layersMax else { throw SnapshotError.tooManyLayers(flat.count) }
        return LayerChain(flat)
    }

    /// Combines adjacent layers that only add files; the result has the same effect on any tree.
    ///
    /// Layers of pulled images are not combined, because they keep their original blobs.
    private func flattened(_ layers: [LayerDescriptor]) throws -> [LayerDescriptor] {
        try store.pin(layers.map(\.id))
        defer { store.unpin(layers.map(\.id)) }
        var flat: [LayerDescriptor] = []
        var run: [LayerDescriptor] = []
        var files: Set<[UInt8]> = []
        func close() throws {
            flat += run.count > 1 ? [try joined(run)] : run
            run = []
            files = []
        }
        for layer in layers {
            let manifest = try store.manifest(of: layer.id)
            let isJoinable = layer.blob == nil && manifest.deletions.isEmpty
            // A directory over a file hides everything below both, which a single layer without whiteouts cannot
            // express.
            if !isJoinable || manifest.entries.contains(where: { $0.isDirectory && files.contains($0.path) }) {
                try close()
            }
            run.append(layer)
            if isJoinable {
                files.formUnion(manifest.entries.filter { !$0.isDirectory }.map(\.path))
            } else {
                try close()
            }
        }
        try close()
        return flat
    }

    private func joined(_ layers: [LayerDescriptor]) throws -> LayerDescriptor {
        let difference = TreeDiff(from: MergedTree(), to: try store.tree(of: LayerChain(layers)))
        // Keep the root entry even if it equals that of an empty tree.
        let root = try layers.compactMap { try store.manifest(of: $0.id).entries.first }.last { $0.path.isEmpty }
        let entries = (root.map { [$0] } ?? []) + difference.entries.filter { !$0.path.isEmpty }
        var layer = try build(entries)
        layer.created = layers.last?.created
        return layer
    }

    /// Returns the changes from `lower` to `upper`, with deletions as whiteouts (BuildKit's diff op).
    ///
    /// If `upper` is built on `lower`, the result is its additional layers; otherwise it is one new layer. Directories
    /// whose time alone changed are omitted (client/mergediff_test.go in BuildKit v0.33, "shuffling files back and
    /// forth"), although a build's own layers keep them for later steps.
    package func diff(lower: LayerChain, upper: LayerChain) throws -> LayerChain {
        if upper.layers.map(\.id).starts(with: lower.layers.map(\.id)) {
            return try withoutTouchedDirectories(upper, from: lower.layers.count)
        }
        let pinned = upper.layers.map(\.id)
        try store.pin(pinned)
        defer { store.unpin(pinned) }
        let difference = TreeDiff(from: try store.tree(of: lower), to: try store.tree(of: upper))
        guard !difference.entries.isEmpty else { return .scratch }
        return LayerChain([try build(difference.entries)])
    }

    private func withoutTouchedDirectories(_ chain: LayerChain, from start: Int) throws -> LayerChain {
        guard start > 0 else { return chain }
        let pinned = chain.layers.map(\.id)
        try store.pin(pinned)
        defer { store.unpin(pinned) }
        let manifests = try pinned.map { try store.manifest(of: $0) }
        var layers: [LayerDescriptor] = []
        for position in start..<chain.layers.count {
            let manifest = manifests[position]
            let touched = LayerStack(manifests[..<position]).touchedDirectories(of: manifest)
            // A layer of a pulled image keeps its original blob.
            guard !touched.isEmpty, chain.layers[position].blob == nil else {
                layers.append(chain.layers[position])
                continue
            }
            let kept = manifest.entries.enumerated().filter { !touched.contains($0.offset) }.map(\.element)
            guard !kept.isEmpty else { continue }
            var layer = try build(kept)
            layer.created = chain.layers[position].created
            layers.append(layer)
        }
        return LayerChain(layers)
    }

    /// Creates a layer whose files all belong to pinned layers.
    package func build(_ entries: [LayerEntry]) throws -> LayerDescriptor {
        let manifest = try layerManifest(entries)
        guard !store.contains(manifest.id) else { return manifest.layerDescriptor }
        let staged = try StagedLayer(in: store, chargedTo: account)
        defer { staged.remove() }
        return try staged.seal(manifest)
    }

    /// Returns the chain's layers in a form that overlayfs can mount, lowest first.
    ///
    /// overlayfs rejects duplicate layers, so the lower one is dropped; the upper one adds and hides the same paths.
    /// overlayfs also lists a whiteout as an unusable name if no lower layer has its directory, so such a layer is
    /// replaced by one without that whiteout.
    func stackable(_ chain: LayerChain) throws -> [Digest] {
        var seen: Set<Digest> = []
        var layers = chain.layers.reversed().map(\.id).filter { seen.insert($0).inserted }
        guard layers.count < SnapshotStore.layersMax else { throw SnapshotError.tooManyLayers(layers.count) }
        layers.reverse()
        let pinned = layers
        try store.pin(pinned)
        defer { store.unpin(pinned) }
        let manifests = try layers.map { try store.manifest(of: $0) }
        for (position, manifest) in manifests.enumerated() where !manifest.deletions.isEmpty {
            let stray = LayerStack(manifests[..<position]).strayWhiteouts(of: manifest)
            guard !stray.isEmpty else { continue }
            let entries = manifest.entries.enumerated().filter { !stray.contains($0.offset) }.map(\.element)
            layers[position] = try build(entries).id
        }
        return layers
    }
}
