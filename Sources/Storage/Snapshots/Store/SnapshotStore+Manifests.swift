package import ClusterModel
package import OCI
internal import Synchronization
package import Transfer

/// The manifests of stored layers, and the trees that they form.
extension SnapshotStore {
    /// Returns a layer's manifest.
    ///
    /// - Throws: `SnapshotError.unknownLayer`, `.corruptLayer`.
    package func manifest(of layer: Digest) throws -> LayerManifest {
        if let known = state.withLock({ $0.manifests[layer] }) { return known }
        guard let bytes = try readFile(directory(of: layer).manifestPath) else {
            throw SnapshotError.unknownLayer(layer)
        }
        let manifest: LayerManifest
        do { manifest = try LayerManifest(decoding: bytes) } catch {
            throw SnapshotError.corruptLayer(layer, "\(error)")
        }
        guard manifest.id == layer else {
            throw SnapshotError.corruptLayer(layer, "its manifest has digest \(manifest.id)")
        }
        cache(manifest)
        return state.withLock { $0.manifests[layer] } ?? manifest
    }

    /// Caches the manifest of a stored layer.
    ///
    /// The layers of a repository's commits have almost the same entries. Separate copies of their paths would be
    /// most of a node's small allocations, and would fragment its heap as layers come and go.
    func cache(_ manifest: LayerManifest) {
        let versions = state.withLock { $0.manifests.versions(of: manifest) }
        guard !versions.contains(manifest) else { return }
        let manifest = versions.first.map(manifest.sharingMemory) ?? manifest
        state.withLock { state in
            for layer in state.manifests.insert(manifest, isInUse: state.pins.isPinned) {
                state.trees.removeAll { $0.layers.contains(layer) }
            }
        }
    }

    /// Returns the merged tree of a chain, sharing structure with the trees of its prefixes.
    package func tree(of chain: LayerChain) throws -> MergedTree {
        guard !chain.layers.isEmpty else { return MergedTree() }
        let key = chain.id
        if let known = state.withLock({ $0.trees[key]?.tree }) { return known }
        // Start from the longest cached prefix; recursion would be as deep as the chain is long.
        var start = chain.layers.count - 1
        var tree = MergedTree()
        while start > 0 {
            let part = LayerChain(Array(chain.layers[..<start])).id
            if let known = state.withLock({ $0.trees[part]?.tree }) {
                tree = known
                break
            }
            start -= 1
        }
        for layer in chain.layers[start...] { tree = tree.applying(try manifest(of: layer.id)) }
        state.withLock { [tree] in $0.trees[key] = (tree, chain.layers.map(\.id)) }
        return tree
    }

    /// Returns the descriptor of a stored layer.
    package func descriptor(of layer: Digest) throws -> LayerDescriptor { try manifest(of: layer).layerDescriptor }

    /// Returns a layer's manifest as it is stored; throws `SnapshotError.corruptLayer` if it is missing or damaged.
    package func encodedManifest(of layer: Digest) throws -> [UInt8] {
        guard let encoded = try directory(of: layer).encodedManifest(of: layer) else {
            throw SnapshotError.corruptLayer(layer, "its manifest is missing or corrupt")
        }
        return encoded
    }
}
