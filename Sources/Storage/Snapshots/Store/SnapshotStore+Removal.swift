internal import ClusterModel
internal import Files
internal import Glibc
package import OCI
internal import Synchronization

/// The removal and quarantine of layers, and the pins that prevent it.
extension SnapshotStore {
    /// Removes a layer if it exists; its files take space until `collectFiles`.
    ///
    /// - Throws: `.layerInUse` if the layer is pinned.
    package func remove(_ layer: Digest) throws { try remove(layer, isDamaged: false) }

    /// Removes a layer that every process makes again, so that the next start need not collect its files.
    ///
    /// - Throws: `.layerInUse` if the layer is pinned.
    package func removeTemporary(_ layer: Digest) throws {
        // The next process would not know that the files of such a layer may be only in the page cache.
        try remove(layer, isDamaged: false, leavesRecord: !durability.isDurable(directory(of: layer)))
    }

    /// A damaged layer is removed even if it is pinned, and counts as quarantined.
    func remove(_ layer: Digest, isDamaged: Bool, leavesRecord: Bool = true) throws {
        // Rename under the lock, so that no snapshot can start using the layer.
        try state.withLock { state in
            guard isDamaged || !state.pins.isPinned(layer) else { throw SnapshotError.layerInUse(layer) }
            files.retire(layer)
            let removed = root + "/removed/\(layer.hex)-\(nextNumber())"
            // A full disk may have no room for the name.
            if !leavesRecord || rename(path(of: layer), removed) != 0 && errno != ENOENT {
                files.release(try fileList(of: layer).files.map(\.key))
                if let failure = FileTree.remove(path(of: layer)) { throw SnapshotError(failure) }
            }
            state.inventory.remove(layer)
            state.manifests.remove(layer)
            state.trees.removeAll { $0.layers.contains(layer) }
            guard isDamaged else { return }
            state.quarantineCount += 1
            state.quarantined[layer] = state.quarantineCount
        }
    }

    /// Protects layers from removal until `unpin`.
    ///
    /// - Throws: `.unknownLayer` if one is missing.
    package func pin(_ layers: [Digest]) throws {
        try state.withLock { state in
            for layer in layers where !contains(layer) { throw SnapshotError.unknownLayer(layer) }
            state.pins.pin(layers)
        }
    }

    /// Like `pin`, for layers that may not have arrived yet.
    func pinInAdvance(_ layers: [Digest]) { state.withLock { $0.pins.pin(layers) } }

    /// Reverses a `pin`.
    package func unpin(_ layers: [Digest]) { state.withLock { $0.pins.unpin(layers) } }

    /// Whether a snapshot or transfer has pinned the layer.
    package func isPinned(_ layer: Digest) -> Bool { state.withLock { $0.pins.isPinned(layer) } }

    /// The number of times that a layer was quarantined since the store was opened.
    package var quarantineCount: Int { state.withLock { $0.quarantineCount } }

    /// Whether one of `layers` was quarantined after `quarantineCount` had the value `count`.
    package func hasQuarantined(anyOf layers: [Digest], since count: Int) -> Bool {
        state.withLock { state in
            state.quarantineCount > count && layers.contains { state.quarantined[$0, default: 0] > count }
        }
    }

    func withRemovalsBlocked(_ body: () -> Void) { state.withLock { _ in body() } }
}
