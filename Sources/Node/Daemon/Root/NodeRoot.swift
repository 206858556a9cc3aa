internal import CacheMap
internal import CacheRecords
internal import ClusterCache
internal import ClusterKeys
internal import ClusterModel
internal import ContentStore
internal import Glibc
internal import Logging
internal import Snapshots
internal import Sodium
internal import Worker

/// The identity, keys and stores in a node's root directory.
///
/// They are created on the first start.
struct NodeRoot: Sendable {
    /// Held for the lifetime of the node.
    private let lock: RootLock
    let identity: NodeIdentity
    let selfID: PeerID
    let bootID: UInt64
    let stores: NodeStores
    let ring: ClusterKeyRing
    /// Nil for a node that has only the key of its account.
    let ringFile: KeyRingFile?

    var path: String { stores.root }

    /// Locks and opens the directory, and cleans up after a crash.
    init(_ settings: NodeConfiguration, _ logger: Logger) throws {
        let root = settings.root
        lock = try RootLock(root: root)
        try RootOwnership(root: root).adopt()
        try RootPrivacy(root: root, isInContainer: settings.process.isInContainer).enforce()
        if let summary = ContainerExecutor.rootlessSummary { logger.notice("\(summary)") }
        try StoredFormats(root: root).check()
        identity = try NodeIdentity.loadOrCreate(file: root + "/identity")
        selfID = PeerID(rawValue: identity.id)
        bootID = try BootID.next(file: root + "/boot", unixSeconds: settings.process.startSeconds)
        let snapshots = try SnapshotStore(root: root + "/snapshots")
        try FileSystemCheck(root: root, snapshots: snapshots, logger: logger).run()
        if snapshots.droppedLayers > 0 {
            logger.notice("layers of another format were dropped", metadata: ["count": "\(snapshots.droppedLayers)"])
        }
        let corruption = CorruptionLog(logger: logger)
        let (records, damage) = try Self.openRecords(at: root + "/records.sqlite")
        if let damage { corruption.record(.records, damage) }
        let blobs = try ContentStore(root: root + "/content", onDamage: { corruption.record(.blob, $0) })
        stores = NodeStores(
            root: root, snapshots: snapshots, blobs: blobs, records: records, corruption: corruption)
        snapshots.setSizes(try stores.records.layerSizes())
        guard settings.process.keys != nil || settings.cluster.isEnrolled || settings.cluster.bind.isLoopback else {
            throw NodeError.publicBind(settings.cluster.bind)
        }
        ringFile = try Self.openKeyRing(settings)
        ring = try ringFile?.ring ?? ClusterKeyRing(primary: settings.process.accountKey ?? .generate())
        if let ringFile, ringFile.wasReplaced {
            logger.notice("the key file was replaced, so the keys that this node had before admit nobody")
        }
        RootMetadata(root: root).adopt(as: settings.name, layers: snapshots.totals.layers, logger)
    }

    private static func openKeyRing(_ settings: NodeConfiguration) throws -> KeyRingFile? {
        let path: String = settings.root + "/keyring"
        if let keys = settings.process.keys {
            return try KeyRingFile.open(path, keyFile: keys, now: UInt64(settings.process.startSeconds))
        }
        guard settings.cluster.isEnrolled else { return nil }
        guard let stored = try KeyRingFile.read(path) else {
            throw NodeError.root(settings.root, "\(path) is missing; run `peerbuild join` with a new token")
        }
        return stored
    }

    /// Opens the record store.
    ///
    /// A corrupt one is renamed and replaced, because steps can reproduce its contents.
    private static func openRecords(at path: String) throws -> (RecordStore, damage: String?) {
        do throws(RecordStoreError) { return (try RecordStore(path: path), nil) } catch {
            guard case .corrupt(_, let text) = error else { throw error }
            // Delete the journal first, so that it is never applied to the new database.
            for suffix in ["-wal", "-shm"] { unlink(path + suffix) }
            guard rename(path, path + ".corrupt") == 0 else { throw error }
            return (try RecordStore(path: path), "record store \(path): \(text); it was moved to \(path).corrupt")
        }
    }
}
