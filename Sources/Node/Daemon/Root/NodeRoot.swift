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

/// What a node finds in its root directory, or puts there when it starts for the first time.
struct NodeRoot: Sendable {
    /// Held for as long as the node lives.
    private let lock: RootLock
    let identity: NodeIdentity
    let selfID: PeerID
    let bootID: UInt64
    let stores: NodeStores
    let ring: ClusterKeyRing
    /// What was wrong with the record store, if it had to be replaced.
    let recordsDamage: String?

    var path: String { stores.root }

    /// Opens the directory for this process alone, and cleans what a crash left.
    init(_ settings: NodeConfiguration, _ logger: Logger) throws {
        let root = settings.root
        lock = try RootLock(root: root)
        try RootOwnership(root: root).adopt()
        if let summary = ContainerExecutor.rootlessSummary { logger.notice("\(summary)") }
        try RootMetadata(root: root).checkLayerFormat()
        identity = try NodeIdentity.loadOrCreate(file: root + "/identity")
        selfID = PeerID(rawValue: identity.id)
        bootID = try BootID.next(file: root + "/boot", unixSeconds: settings.process.startSeconds)
        let snapshots = try SnapshotStore(root: root + "/snapshots")
        try FileSystemCheck(root: root, snapshots: snapshots, logger: logger).run()
        if snapshots.droppedLayers > 0 {
            logger.notice("layers of another format were dropped", metadata: ["count": "\(snapshots.droppedLayers)"])
        }
        let records: RecordStore
        (records, recordsDamage) = try Self.openRecords(at: root + "/records.sqlite")
        stores = NodeStores(
            root: root, snapshots: snapshots, blobs: try ContentStore(root: root + "/content"), records: records)
        snapshots.setSizes(try stores.records.layerSizes())
        guard settings.process.hasClusterKey || settings.cluster.bind.isLoopback else {
            throw NodeError.publicBind(settings.cluster.bind)
        }
        ring = try ClusterKeyRing.atStart(
            keyFile: settings.process.keys ?? .withoutKey(), kept: root + "/keyring", now: UInt64(settings.process.startSeconds))
        try ring.keep(at: root + "/keyring")
        RootMetadata(root: root).adopt(as: settings.name, layers: snapshots.totals.layers, logger)
    }

    /// Opens the record store; a corrupt one is renamed and replaced, as it only holds what steps can produce again.
    private static func openRecords(at path: String) throws -> (RecordStore, damage: String?) {
        do throws(RecordStoreError) { return (try RecordStore(path: path), nil) } catch {
            guard case .corrupt(_, let text) = error else { throw error }
            // The journal first: it must never be applied to the new database.
            for suffix in ["-wal", "-shm"] { unlink(path + suffix) }
            guard rename(path, path + ".corrupt") == 0 else { throw error }
            return (try RecordStore(path: path), "record store \(path): \(text); it was moved to \(path).corrupt")
        }
    }
}
