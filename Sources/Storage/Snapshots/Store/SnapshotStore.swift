internal import ClusterModel
package import ContentStore
internal import Files
internal import Glibc
package import OCI
internal import Synchronization
internal import Transfer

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

    /// The list of a larger layer takes longer to count than to read.
    static let summarizedFilesMax: Int = 16
    private static let summariesMax: Int = 16_384

    struct State {
        /// What `diskUsage` has read of small layers; a layer's ID determines it.
        var summaries: BoundedCache<Digest, (list: FileList, usage: TreeDiskUsage)> = BoundedCache(
            capacity: summariesMax)
        var pins = LayerPinCounts()
        var manifests = ManifestCache(entriesMax: cachedEntriesMax)
        /// Merged trees by chain id, with the layers whose manifests they keep in memory.
        var trees = BoundedCache<Digest, (tree: MergedTree, layers: [Digest])>(capacity: cachedTreesMax)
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
    var durability: Durability { files.durability }
    let checksums = ChecksumCache()
    let files: FileStore
    /// Held while a layer gets its directory.
    let unpacking = BlockingLocks<Digest>()
    let state = Mutex(State())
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
        try recoverUnsynced(layers.filter { !durability.isDurable(directory(of: $0)) })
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

    /// Whether the layer is on this node.
    package func contains(_ layer: Digest) -> Bool {
        access(directory(of: layer).manifestPath, F_OK) == 0
    }

    func directory(of layer: Digest) -> LayerDirectory { LayerDirectory(path: path(of: layer)) }

    /// The directory with a layer's manifest.
    package func path(of layer: Digest) -> String { root + "/layers/" + layer.hex }

    /// Lists all layers in digest order.
    package func list() throws -> [Digest] {
        try listDirectory(root + "/layers").compactMap { Digest(hex: $0) }.sorted()
    }

    func nextNumber() -> UInt64 { numbers.add(1, ordering: .relaxed).newValue }

    /// Returns a new temporary path; anything that a crash leaves there is removed at the next start.
    func stagingPath() -> String { root + "/staging/\(nextNumber())" }

    func withInventory<Result>(_ body: (inout LayerInventory) -> Result) -> Result {
        state.withLock { body(&$0.inventory) }
    }
}
