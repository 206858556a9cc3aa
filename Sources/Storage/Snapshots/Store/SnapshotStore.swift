package import ClusterModel
package import ContentStore
internal import Files
internal import Glibc
package import OCI
internal import Synchronization
internal import Tasks
package import Transfer

/// The snapshotter: stores layers on disk, and mounts chains of them with overlayfs.
///
/// A layer is its manifest, and has a directory while builds use it. Below `root`, `layers/<hex>` has the layers
/// (`LayerDirectory`), `unpacked` their directories (`UnpackedLayer`), `files` the content that no directory has
/// (`FileStore`), `work/<n>` the mounts and their upper directories, `staging/<n>` layers under construction,
/// `pulls/<hex>` unfinished pulls, `removed` the layers whose files have not been collected yet, and `trash/<n>` data
/// being deleted. Entries in `layers` appear atomically, even across a power failure. All methods are thread-safe; only
/// one process may write to a root. The store needs CAP_SYS_ADMIN.
package final class SnapshotStore: Sendable {
    /// overlayfs' OVL_MAX_STACK.
    package static let layersMax = LayerChain.layersMax
    /// The size of the manifest cache, in manifest entries.
    private static let cachedEntriesMax = 300_000
    private static let cachedTreesMax = 64

    private struct State {
        var pins = LayerPinCounts()
        var manifests = FIFOCache<LayerManifest>(costMax: cachedEntriesMax)
        /// Merged trees by chain id, with the layers whose manifests they keep in memory.
        var trees = FIFOCache<(tree: MergedTree, layers: [Digest])>(costMax: cachedTreesMax)
        var inventory = LayerInventory()
        var quarantineCount = 0
        /// The value of `quarantineCount` after each layer's last quarantine.
        var quarantined: [Digest: Int] = [:]
    }

    package let root: String
    /// The number of layers that were dropped at startup because they had another format.
    package let droppedLayers: Int
    /// The unfinished pulls.
    package let partialPulls: PartialPulls
    /// Removes directories synchronously until its `begin` is called.
    package let backgroundRemover = BackgroundRemover()
    let disk: DiskCalls
    var writeBack: WriteBack { files.writeBack }
    let checksums = ChecksumCache()
    let files: FileStore
    /// Held while a layer gets its directory.
    let unpacking = BlockingLocks<Digest>()
    private let state = Mutex(State())
    private let numbers = Atomic<UInt64>(0)

    /// Opens the store at `root`, and removes the mounts, work directories and unfinished layers of an earlier process.
    ///
    /// - Throws: `SnapshotError` if the directories cannot be created or cleaned.
    package init(root: String, disk: DiskCalls = .system) throws {
        guard let resolved = realpath(root, nil) ?? { mkdir(root, 0o700) == 0 ? realpath(root, nil) : nil }() else {
            throw SnapshotError.last("realpath", root)
        }
        defer { free(resolved) }
        self.root = String(cString: resolved)
        self.disk = disk
        partialPulls = PartialPulls(root: self.root)
        let recovery = CrashRecovery(root: self.root, disk: disk)
        droppedLayers = try recovery.prepare()
        files = try FileStore(root: self.root, disk: disk)
        try files.load()
        let layers = try list()
        for layer in Set(files.layers.withLock(\.mountable).keys).subtracting(layers) { files.retire(layer) }
        // After a power failure, a file that no layer names may be torn, and a later layer must not rely on it.
        let isUnclean = try recovery.findsUnfinishedLayers()
        if isUnclean { try files.releaseAll() }
        if try isUnclean || !listDirectory(self.root + "/removed").isEmpty { try collectFiles() }
        try recovery.clean()
        // Until now, the disk may have been too full to recover them.
        if !files.unknown.withLock(\.isEmpty) { try collectFiles() }
        state.withLock { $0.inventory.found(layers) }
        try recoverUnsynced(layers)
    }

    /// Opens the store at `root` read-only, while another process may be using it.
    ///
    /// Files that the other process moves from now on appear to be missing.
    ///
    /// - Throws: `SnapshotError` if it does not exist.
    package init(reading root: String) throws {
        guard let resolved = realpath(root, nil) else { throw SnapshotError.last("realpath", root) }
        defer { free(resolved) }
        self.root = String(cString: resolved)
        disk = .system
        files = try FileStore(root: self.root, disk: disk)
        try files.load()
        partialPulls = PartialPulls(root: self.root)
        droppedLayers = 0
    }

    // MARK: Layers

    /// Whether the layer is on this node.
    package func contains(_ layer: Digest) -> Bool {
        access(directory(of: layer).manifestPath, F_OK) == 0
    }

    func directory(of layer: Digest) -> LayerDirectory { LayerDirectory(path: path(of: layer)) }

    /// The directory with a layer's manifest.
    package func path(of layer: Digest) -> String { root + "/layers/" + layer.hex }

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
        state.withLock { [tree] in $0.trees.insert((tree, chain.layers.map(\.id)), as: key, cost: 1) }
        return tree
    }

    /// Returns the descriptor of a stored layer.
    package func descriptor(of layer: Digest) throws -> LayerDescriptor { try manifest(of: layer).layerDescriptor }

    /// Lists all layers in digest order.
    package func list() throws -> [Digest] {
        try listDirectory(root + "/layers").compactMap { Digest(hex: $0) }.sorted()
    }

    /// Removes a layer if it exists; its files take space until `collectFiles`.
    ///
    /// - Throws: `.layerInUse` if the layer is pinned.
    package func remove(_ layer: Digest) throws { try remove(layer, isDamaged: false) }

    /// Removes a layer that every process makes again, so that the next start need not collect its files.
    ///
    /// - Throws: `.layerInUse` if the layer is pinned.
    package func removeTemporary(_ layer: Digest) throws {
        // The next process would not know that the files of such a layer may be only in the page cache.
        try remove(layer, isDamaged: false, leavesRecord: directory(of: layer).unsyncedMark != nil)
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

    // MARK: Pins, quarantine and publication

    func nextNumber() -> UInt64 { numbers.add(1, ordering: .relaxed).newValue }

    /// Returns a new temporary path; anything that a crash leaves there is removed at the next start.
    func stagingPath() -> String { root + "/staging/\(nextNumber())" }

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

    func withInventory<Result>(_ body: (inout LayerInventory) -> Result) -> Result {
        state.withLock { body(&$0.inventory) }
    }

    func withRemovalsBlocked(_ body: () -> Void) { state.withLock { _ in body() } }

    /// Moves a layer's directory into the store and, if `isDurable`, syncs the parent directory.
    ///
    /// An existing copy of the layer is kept.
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
            // The target was partly deleted by hand, since layers only ever appear complete.
            FileTree.remove(target)
            code = disk.rename(made.path, target)
        }
        guard code == 0 else { throw .last("rename", target) }
        DiskWrite.account?.stored(target, bytes: manifest.contentBytes)
        state.withLock { if contains(layer) { $0.inventory.add(layer, bytes: manifest.dataBytes) } }
        if isDurable { try syncDirectory(root + "/layers", disk) }
    }
}
