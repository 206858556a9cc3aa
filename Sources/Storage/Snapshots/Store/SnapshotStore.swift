package import ClusterModel
package import ContentStore
internal import Files
internal import Glibc
package import OCI
internal import Synchronization
package import Transfer

/// Layers on disk, and the trees that they make together.
///
/// Layout below `root`: `layers/<hex>` has a layer (`LayerDirectory`), `work/<n>` mounts and what is written below them,
/// `staging/<n>` layers that are being made, `pulls/<hex>` layers that come from peers, `trash/<n>` what is being deleted.
/// A name in `layers` is there whole or not at all, also after a power cut. All methods are thread-safe; one process a
/// root. Needs CAP_SYS_ADMIN.
package final class SnapshotStore: Sendable {
    /// overlayfs' OVL_MAX_STACK.
    package static let layersMax = 500
    /// Entries of all manifests of this node's layers that are kept in memory.
    private static let cachedEntriesMax = 300_000

    private struct State {
        var pins = LayerPinCounts()
        var manifests = LayerManifestCache(entriesMax: cachedEntriesMax)
        var trees = TreeCache()
        var inventory = LayerInventory()
        var quarantineCount = 0
        /// The value of `quarantineCount` after each layer's last quarantine.
        var quarantined: [Digest: Int] = [:]
    }

    package let root: String
    /// Layers of another format that were found at the start and dropped: their names mean nothing any more.
    package let droppedLayers: Int
    /// Layers that have come from peers in part.
    package let partialPulls: PartialPulls
    /// Does nothing later unless it is told to begin.
    package let backgroundRemover = BackgroundRemover()
    let disk: DiskCalls
    let writeBack: WriteBack
    let checksums = ChecksumCache()
    private let state = Mutex(State())
    private let numbers = Atomic<UInt64>(0)

    /// Opens the store below `root` and removes what a crash left: mounts, work directories, half-made layers.
    ///
    /// - Throws: `SnapshotError` when the directories cannot be made or cleaned.
    package init(root: String, disk: DiskCalls = .system) throws {
        guard let resolved = realpath(root, nil) ?? { mkdir(root, 0o700) == 0 ? realpath(root, nil) : nil }() else {
            throw SnapshotError.last("realpath", root)
        }
        defer { free(resolved) }
        self.root = String(cString: resolved)
        self.disk = disk
        partialPulls = PartialPulls(root: self.root)
        writeBack = WriteBack(root: self.root, disk: disk)
        droppedLayers = try CrashRecovery(root: self.root, disk: disk).run()
        let layers = try list()
        state.withLock { $0.inventory.found(layers) }
        try recoverUnsynced(layers)
    }

    /// Opens the store below `root` to read it while another process may use it: nothing is removed or made.
    ///
    /// - Throws: `SnapshotError` when it is not there.
    package init(reading root: String) throws {
        guard let resolved = realpath(root, nil) else { throw SnapshotError.last("realpath", root) }
        defer { free(resolved) }
        self.root = String(cString: resolved)
        disk = .system
        partialPulls = PartialPulls(root: self.root)
        writeBack = WriteBack(root: self.root, disk: disk)
        droppedLayers = 0
    }

    // MARK: Layers

    /// Whether the layer is on this node.
    package func contains(_ layer: Digest) -> Bool {
        access(directory(of: layer).manifestPath, F_OK) == 0
    }

    func directory(of layer: Digest) -> LayerDirectory { LayerDirectory(path: root + "/layers/" + layer.hex) }

    /// The layer's directory in overlayfs' form.
    ///
    /// It must not be written to.
    package func contentPath(of layer: Digest) -> String { directory(of: layer).contentPath }

    /// What the layer holds.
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
        return manifest
    }

    /// Keeps the manifest of a layer that is here in memory.
    func cache(_ manifest: LayerManifest) { state.withLock { $0.manifests.insert(manifest) } }

    /// The merged tree of a chain; trees of its lower parts are shared.
    package func tree(of chain: LayerChain) throws -> MergedTree {
        guard !chain.layers.isEmpty else { return MergedTree() }
        let key = chain.id
        if let known = state.withLock({ $0.trees[key] }) { return known }
        // From the highest part that is known: recursion would be as deep as the chain is long.
        var start = chain.layers.count - 1
        var tree = MergedTree()
        while start > 0 {
            let part = LayerChain(Array(chain.layers[..<start])).id
            if let known = state.withLock({ $0.trees[part] }) {
                tree = known
                break
            }
            start -= 1
        }
        for layer in chain.layers[start...] { tree = tree.applying(try manifest(of: layer.id)) }
        let result = tree
        state.withLock { $0.trees.insert(result, as: key) }
        return result
    }

    /// Describes a layer that is on this node.
    package func descriptor(of layer: Digest) throws -> LayerDescriptor {
        LayerDescriptor(id: layer, bytes: try manifest(of: layer).contentBytes)
    }

    /// All layers on this node, in digest order.
    package func list() throws -> [Digest] {
        let path = root + "/layers"
        return try FileDescriptor.directory(path).names(path)
            .compactMap { Digest(hex: String(decoding: $0, as: UTF8.self)) }.sorted()
    }

    /// Deletes a layer; harmless when it is not there.
    ///
    /// - Throws: `.layerInUse` while a snapshot or transfer needs it.
    package func remove(_ layer: Digest) throws {
        let trash = root + "/trash/\(nextNumber())"
        try state.withLock { state in
            guard !state.pins.isPinned(layer) else { throw SnapshotError.layerInUse(layer) }
            // Under the lock, so that no snapshot starts to use it now.
            let path = directory(of: layer).path
            guard rename(path, trash) == 0 || errno == ENOENT else { throw SnapshotError.last("rename", path) }
            state.inventory.remove(layer)
            state.manifests.remove(layer)
        }
        if let failure = FileTree.remove(trash) { throw SnapshotError(failure) }
    }

    // MARK: What the parts of the store share

    func nextNumber() -> UInt64 { numbers.add(1, ordering: .relaxed).newValue }

    /// Where something may be made that a crash leaves behind; the next start removes it.
    func stagingPath() -> String { root + "/staging/\(nextNumber())" }

    /// Keeps layers from being removed until `unpin`.
    ///
    /// - Throws: `.unknownLayer` when one is not there.
    package func pin(_ layers: [Digest]) throws {
        try state.withLock { state in
            for layer in layers where !contains(layer) { throw SnapshotError.unknownLayer(layer) }
            state.pins.pin(layers)
        }
    }

    /// Takes back a `pin`.
    package func unpin(_ layers: [Digest]) { state.withLock { $0.pins.unpin(layers) } }

    /// Whether a snapshot or transfer needs the layer.
    package func isPinned(_ layer: Digest) -> Bool { state.withLock { $0.pins.isPinned(layer) } }

    /// Moves a damaged layer out of the store, to `target`, which does not exist.
    func moveOut(_ layer: Digest, to target: String, evenIfInUse: Bool) throws {
        try state.withLock { state in
            guard evenIfInUse || !state.pins.isPinned(layer) else { throw SnapshotError.layerInUse(layer) }
            let path = directory(of: layer).path
            guard rename(path, target) == 0 else { throw SnapshotError.last("rename", path) }
            state.inventory.remove(layer)
            state.manifests.remove(layer)
            state.quarantineCount += 1
            state.quarantined[layer] = state.quarantineCount
        }
    }

    /// The number of times that a layer was quarantined since the store was opened.
    package var quarantineCount: Int { state.withLock { $0.quarantineCount } }

    /// Whether one of `layers` was quarantined after `quarantineCount` had the value `count`.
    package func hasQuarantined(anyOf layers: [Digest], since count: Int) -> Bool {
        state.withLock { state in
            state.quarantineCount > count && layers.contains { state.quarantined[$0, default: 0] > count }
        }
    }

    func withInventory<Result>(_ body: (inout LayerInventory) -> Result) -> Result {
        state.withLock { body(&$0.inventory) }
    }

    func withRemovalsBlocked(_ body: () -> Void) { state.withLock { _ in body() } }

    /// Moves a layer's directory into place, and makes its name durable unless the layer is not durable itself.
    ///
    /// An equal layer that is there already is kept.
    func publish(
        _ made: LayerDirectory, as manifest: LayerManifest, isDurable: Bool = true
    ) throws(SnapshotError) {
        let (layer, target) = (manifest.id, directory(of: manifest.id).path)
        var code = disk.rename(made.path, target)
        if code != 0, errno == ENOTEMPTY || errno == EEXIST {
            if contains(layer) {
                FileTree.remove(made.path)
                return
            }
            // Half deleted by hand: names appear by rename.
            FileTree.remove(target)
            code = disk.rename(made.path, target)
        }
        guard code == 0 else { throw .last("rename", target) }
        state.withLock { if contains(layer) { $0.inventory.add(layer, bytes: manifest.contentBytes) } }
        if isDurable { try syncDirectory(root + "/layers", disk) }
    }
}
