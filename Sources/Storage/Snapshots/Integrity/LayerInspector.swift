internal import Files
internal import Glibc
package import OCI
internal import Synchronization
internal import Tasks
internal import Transfer

/// Finds all damage in stored layers, and quarantines damaged layers.
package struct LayerInspector: Sendable {
    private let store: SnapshotStore

    package init(of store: SnapshotStore) { self.store = store }

    /// Reads all content and metadata of a layer, and lists every difference from its manifest.
    ///
    /// - Throws: `SnapshotError` if the disk cannot be read.
    package func verify(_ layer: Digest) throws -> [LayerDamage] {
        try store.pin([layer])
        defer { store.unpin([layer]) }
        let damages = Mutex<Set<LayerDamage>>([])
        try LayerVerifier(of: store).compare(layer) { damage in damages.withLock { _ = $0.insert(damage) } }
        return damages.withLock { $0.sorted { $0.description < $1.description } }
    }

    // MARK: Repair

    /// Quarantines a layer if it is damaged, and every other layer that lacks an intact copy of its damaged files.
    ///
    /// Steps and transfers may be using them; the caller discards their results. The intact parts are kept, so that the
    /// next pull fetches only the rest. `willRemove` gets each layer before its damage can be repaired.
    ///
    /// - Returns: the quarantined layers.
    /// - Throws: `SnapshotError` if a layer cannot be moved; `CancellationError`.
    @discardableResult
    package func quarantine(
        _ layer: Digest, willRemove: @escaping @Sendable (Digest) -> Void = { _ in }
    ) async throws -> [Digest] {
        try await store.partialPulls.locks.withLock(layer) {
            try await BlockingThread.run { try quarantineNow(layer, willRemove: willRemove) }
        }
    }

    /// Like `quarantine`, for a store in which no pull is running.
    @discardableResult
    package func quarantineNow(_ layer: Digest, willRemove: (Digest) throws -> Void = { _ in }) throws -> [Digest] {
        let damages = try verify(layer)
        guard !damages.isEmpty else { return [] }
        let manifest = try store.directory(of: layer).manifest(of: layer)
        var (keys, removed) = (Set(damages.compactMap(\.file)), [Digest]())
        func removeLayers(including damaged: Digest?) throws {
            for other in try store.list()
            where try other == damaged
                || (!keys.isEmpty && store.fileList(of: other).files.contains { keys.contains($0.key) })
            {
                if other != damaged, store.isUnpacked(other) {
                    guard let own = try? verify(other), !own.isEmpty else { continue }
                    keys.formUnion(own.compactMap(\.file))
                }
                try willRemove(other)
                try store.remove(other, isDamaged: true)
                removed.append(other)
            }
        }
        try removeLayers(including: layer)
        // If this fails, the next pull fetches more.
        if let manifest { try? PulledLayer.salvage(manifest, of: store) }
        for key in keys { try store.files.remove(key) }
        // A new layer may have found a damaged file meanwhile.
        try removeLayers(including: nil)
        // Nothing tells which files the layer named.
        if manifest == nil { try store.files.releaseAll() }
        return removed
    }
}

/// A difference between a stored layer and its manifest.
package struct LayerDamage: Sendable, Hashable, CustomStringConvertible {
    package enum Kind: String, Sendable {
        case manifest = "its manifest is missing or corrupt"
        case missing = "it is missing"
        case unexpected = "it does not belong to the layer"
        case content = "its content differs"
        case type = "its type or its hard links differ"
        case metadata = "its owner, mode, time, target, device number or attributes differ"
    }

    package let layer: Digest
    /// Relative to the layer's root; empty for the root itself and for the manifest.
    package let path: [UInt8]
    package let kind: Kind
    /// The damaged file of the store; nil if it is intact, or if only the manifest or metadata is damaged.
    var file: FileKey?

    package var description: String { "layer \(layer): \(display(path)): \(kind.rawValue)" }
}
