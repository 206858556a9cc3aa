package import ClusterModel
internal import Logging
internal import ReplicatedState
internal import Synchronization
internal import Tasks

/// A map of which every node has a durable copy, so that reads are local after a `catchUp`.
///
/// `ReplicatedMaps.open` returns one.
///
/// Copies converge whatever the order of writes. Expiry and limits are left to the feature that owns the map.
package struct ReplicatedMap<Entry: ReplicatedEntry>: Sendable {
    /// Receives the entries that were added, from any source, and a way to read the table as it is by then.
    ///
    /// A peer's broadcast is confirmed only after it has returned. Calls may overlap.
    package typealias Observer = @Sendable (_ added: [Entry], _ table: @Sendable () -> Entry.Table) async -> Void

    let replica: StoredReplica<Entry>
    let maps: ReplicatedMaps

    /// This node's entries.
    package var table: Entry.Table { replica.table }

    /// Changes with the entries, and is equal at nodes that have the same ones.
    package var checksum: UInt64 { replica.contents.checksum }

    /// Merges entries and makes them durable, here and at a majority of the witnesses.
    ///
    /// Every later `catchUp` then finds them. It also waits for the `peers`, which need them without one.
    ///
    /// - Throws: `QuorumError`, or the error of this node's disk. The entries are in effect here nevertheless, and the
    ///   witnesses get them when they respond.
    package func publish(_ entries: [Entry], alsoAt peers: [PeerID] = []) async throws {
        let write = maps.write(items(of: entries), toAll: replica.isBroadcast, required: peers)
        await update { _ in entries }
        var failure: (any Error)?
        do { try await persist() } catch { failure = error }
        try await write.waitForQuorum()
        if let failure { throw failure }
    }

    /// Atomically merges the entries that `change` derives from the table, and returns them.
    ///
    /// They are durable after `persist`. Without a `publish`, peers get them only by anti-entropy.
    @discardableResult
    package func update(_ change: (Entry.Table) throws -> [Entry]) async rethrows -> [Entry] {
        try await replica.update(change).entries
    }

    /// Starts to send entries to all live peers, for an administrator who must know which of them lack the entries.
    package func broadcast(_ entries: [Entry]) -> MapBroadcast { maps.write(items(of: entries), toAll: true) }

    private func items(of entries: [Entry]) -> [MapItem] {
        entries.map { MapItem(map: replica.name, entry: $0.encoded) }
    }

    /// Gets the entries of every `publish` that has returned at any node, for this map and all that are broadcast.
    ///
    /// It takes one round trip if this node has them. Returns false if too few witnesses respond within `limit`.
    package func catchUp(within limit: Duration) async -> Bool { await maps.catchUp(replica.name, within: limit) }

    /// Gets the entries that one peer has, of the same maps; returns false if the call fails.
    package func catchUp(with peer: PeerID) async -> Bool { await maps.catchUp(replica.name, with: peer) }

    /// Drops entries from this node's copy, unless they were replaced since.
    ///
    /// Every node must drop them by the same rule, such as expiry, because a peer that has them sends them again.
    package func remove(_ entries: [Entry]) { replica.remove(entries) }

    /// Makes all changes durable.
    ///
    /// A failure is also logged, and the write is repeated later.
    package func persist() async throws { try await replica.persist() }

    /// Whether this node has caught up with a peer since it started.
    package var hasCaughtUp: Bool { replica.current.outcome != nil }

    /// Waits until this node has caught up with a peer since it started; returns false if `limit` passes first.
    package func waitUntilCurrent(within limit: Duration) async -> Bool {
        let current = replica.current
        if current.outcome == nil { _ = try? await withTimeout(limit, clock: maps.clock) { try await current.value } }
        return current.outcome != nil
    }
}

/// A `StoredReplica` without the type of its entries.
protocol AnyStoredReplica: Sendable {
    var contents: any ReplicaContents { get }
    var current: Promise<Void> { get }
    var isEssential: Bool { get }
    var isBroadcast: Bool { get }

    /// Merges a peer's encoded entries, and returns whether any is news.
    func receive(_ entries: [[UInt8]]) async -> Bool
    func persist() async throws
    /// Like `persist`, but also writes the copies that are missing or out of date.
    func persistWithCopies() async throws
    /// Waits until the observer has got the entries that are in the table.
    func waitForObserver() async throws
}

/// A `Replica` with its file and its observer.
final class StoredReplica<Entry: ReplicatedEntry>: AnyStoredReplica {
    let name: String
    let isEssential: Bool
    let isBroadcast: Bool
    let current = Promise<Void>()
    /// The calls of the observer in progress.
    private let observations = Mutex<[Promise<Void>]>([])
    private let state: Mutex<Replica<Entry>>
    private let writeLock = KeyedLock<NoKey>()
    private let observer: ReplicatedMap<Entry>.Observer
    private let storage: any MapStorage
    private let logger: Logger

    init(
        _ replica: Replica<Entry>, named name: String, isEssential: Bool, isBroadcast: Bool,
        observer: @escaping ReplicatedMap<Entry>.Observer, storage: any MapStorage, logger: Logger
    ) {
        state = Mutex(replica)
        self.isEssential = isEssential
        self.isBroadcast = isBroadcast
        self.name = name
        self.observer = observer
        self.storage = storage
        self.logger = logger
    }

    var table: Entry.Table { state.withLock { $0.table } }

    var contents: any ReplicaContents { state.withLock { $0 } }

    func update(_ change: (Entry.Table) throws -> [Entry]) async rethrows -> (entries: [Entry], isNews: Bool) {
        let observed = Promise<Void>()
        observations.withLock { $0.append(observed) }
        defer {
            observations.withLock { $0.removeAll { $0 === observed } }
            observed.fulfil(())
        }
        let (entries, merged) = try state.withLock { replica in
            let entries = try change(replica.table)
            return (entries, replica.merge(entries))
        }
        if !merged.added.isEmpty { await observer(merged.added) { self.table } }
        return (entries, merged.isNews)
    }

    func waitForObserver() async throws {
        for observed in observations.withLock({ $0 }) { try await observed.value }
    }

    func remove(_ entries: [Entry]) { state.withLock { $0.remove(entries) } }

    func receive(_ encoded: [[UInt8]]) async -> Bool {
        let entries = encoded.compactMap { try? Entry(decoding: $0) }
        // One bad entry must not keep the others, and the other maps, from converging.
        if entries.count < encoded.count {
            logger.warning("ignoring malformed entries from a peer; check its version", metadata: ["map": "\(name)"])
        }
        return await update { _ in entries }.isNews
    }

    /// Writes happen in order, and each takes all changes so far.
    ///
    /// Cancelling the caller does not cancel one.
    func persist() async throws {
        try await Task { try await writeLock.withLock { try await writeChanges() } }.value
    }

    func persistWithCopies() async throws {
        if storage.hasStaleCopy(of: name) { state.withLock { $0.writeFailed() } }
        try await persist()
    }

    private func writeChanges() async throws {
        do {
            switch state.withLock({ $0.takeWrite() }) {
            case nil: return
            case .append(let bytes): try await storage.append(bytes, to: name)
            case .replace(let contents): try await storage.replace(name) { MapFile.snapshot(of: contents) }
            }
        } catch {
            state.withLock { $0.writeFailed() }
            logger.error("cannot store a replicated map; retrying", metadata: ["map": "\(name)", "error": "\(error)"])
            throw error
        }
    }
}
