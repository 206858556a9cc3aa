package import ClusterModel
package import Gossip
package import Logging
internal import ReplicatedState
internal import Synchronization
package import Tasks

extension PeerService {
    /// Replicates all maps; its messages are `MapMessage`.
    package static let replicatedMaps = Self("replicatedMaps")
}

/// A node's replicated maps: the shell of `MapReplication` and `MapComparison`, and their peer service.
package final class ReplicatedMaps: NodeComponent {
    private struct State {
        var core: MapReplication
        var broadcastCount: UInt64 = 0
        /// Each is fulfilled with the peers that did not confirm.
        var broadcasts: [UInt64: Promise<[PeerID]>] = [:]
        /// The members that were suspected and have neither died nor left since.
        var suspected: Set<PeerID> = []
    }

    private let state: Mutex<State>
    private let replicas = Mutex<[String: any AnyStoredReplica]>([:])
    private let storage: any MapStorage
    private let jobs: TaskRegistry
    private let logger: Logger
    fileprivate let dialer: any PeerDialer

    /// Creates the shell without any map; `seed` determines its choice of peers.
    package init(storage: any MapStorage, dialer: any PeerDialer, seed: UInt64, jobs: TaskRegistry, logger: Logger) {
        let random = SplitMix64(seed: seed ^ dialer.selfID.rawValue)
        state = Mutex(State(core: MapReplication(selfID: dialer.selfID, random: random)))
        (self.storage, self.dialer, self.jobs, self.logger) = (storage, dialer, jobs, logger)
    }

    package var clock: any NodeClock { dialer.clock }

    /// Reads a map from its file.
    ///
    /// All maps must be opened before the node joins its cluster.
    ///
    /// - Parameters:
    ///   - type: the type of the entries.
    ///   - name: identifies the map on disk and between nodes; at most 64 bytes.
    ///   - isEssential: whether the node must not start without all entries. Each change then rewrites the file, so
    ///     the map must be small. Other maps lose their damaged entries until a peer sends them again.
    ///   - imported: entries from elsewhere, which are durable after `ReplicatedMap.persist`.
    ///   - observer: receives the entries that are added later.
    /// - Returns: the map.
    /// - Throws: `DamagedMapError` for an essential map, or the error of reading the file.
    package func open<Entry: ReplicatedEntry>(
        _ type: Entry.Type, named name: String, isEssential: Bool = false, importing imported: [Entry] = [],
        observer: @escaping ReplicatedMap<Entry>.Observer = { _, _ in }
    ) throws -> ReplicatedMap<Entry> {
        var read = Replica<Entry>(file: try storage.read(name), appends: !isEssential)
        if read.wasDamaged {
            let path = storage.path(of: name)
            guard !isEssential else { throw DamagedMapError(path: path) }
            logger.warning(
                "ignoring incomplete or damaged entries; other nodes send them again", metadata: ["path": "\(path)"])
        }
        read.merge(imported)
        let replica = StoredReplica(read, named: name, observer: observer, storage: storage, logger: logger)
        let isNew = replicas.withLock { $0.updateValue(replica, forKey: name) == nil }
        precondition(isNew, "the replicated map \(name) is opened twice")
        return ReplicatedMap(replica: replica, maps: self)
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.replicatedMaps) { stream, _ in try await self.serve(stream) }
    }

    /// Starts periodic anti-entropy and repeats failed writes, until the task is cancelled.
    package func run() async {
        while (try? await clock.sleep(for: MapReplication.antiEntropyInterval)) != nil {
            handle(.intervalElapsed)
            for replica in all { try? await replica.value.persist() }
        }
    }

    package func memberChanged(_ change: MemberChange) async {
        let peer = change.member.id
        guard peer != dialer.selfID else { return }
        switch change.kind {
        case .suspected: state.withLock { _ = $0.suspected.insert(peer) }
        case .died, .left: state.withLock { _ = $0.suspected.remove(peer) }
        // `ClusterShell` reports a stall as a suspicion, and its end as a return without a death.
        case .returned where state.withLock({ $0.suspected.remove(peer) != nil }): handle(.stallEnded(peer))
        case .joined, .restarted, .returned, .refuted: handle(.memberAppeared(peer))
        case .updated, .load, .cacheSummary, .condition: break
        }
    }

    func broadcast(_ items: [MapItem]) -> MapBroadcast {
        let done = Promise<[PeerID]>()
        let number = state.withLock { state in
            state.broadcastCount += 1
            state.broadcasts[state.broadcastCount] = done
            return state.broadcastCount
        }
        handle(.published(number, items))
        return MapBroadcast(number: number, done: done, maps: self)
    }

    fileprivate func unconfirmed(_ number: UInt64) -> [PeerID]? { state.withLock { $0.core.unconfirmed(number) } }

    // MARK: Effects

    /// In the order of their names, so that a simulation can be replayed.
    private var all: [(key: String, value: any AnyStoredReplica)] {
        replicas.withLock { $0 }.sorted { $0.key < $1.key }
    }

    private var contents: [String: any ReplicaContents] { replicas.withLock { $0 }.mapValues { $0.contents } }

    private func view() -> MapReplication.View {
        var members = dialer.livePeers.map(\.id)
        members.insert(dialer.selfID, at: members.partitioningIndex { $0 > dialer.selfID })
        return MapReplication.View(members: members, hasEntries: contents.values.contains { $0.count > 0 })
    }

    private func handle(_ event: MapReplication.Event) {
        let now = MonotonicInstant.zero + clock.elapsed
        for effect in state.withLock({ $0.core.handle(event, at: now, view: view) }) {
            switch effect {
            case .send(let messages, let peer): jobs.start { await self.send(messages, to: peer) }
            case .finish(let number, let unconfirmed):
                state.withLock { $0.broadcasts.removeValue(forKey: number) }?.fulfil(unconfirmed)
            case .compare(let peer): jobs.start { await self.compare(with: peer) }
            case .wake(let delay):
                jobs.start { if (try? await self.clock.sleep(for: delay)) != nil { self.handle(.woke) } }
            case .markCurrent: for replica in all { replica.value.current.fulfil(()) }
            }
        }
    }

    private func send(_ messages: [MapMessage], to peer: PeerID) async {
        var isConfirmed = true
        for message in messages where isConfirmed { isConfirmed = (try? await call(peer, message)) == .stored }
        handle(.sent(to: peer, isConfirmed: isConfirmed))
    }

    private func compare(with peer: PeerID) async {
        var comparison = MapComparison(contents)
        do {
            while let request = comparison.request {
                let reply = try await call(peer, request)
                // A full disk must not keep this node from catching up in memory.
                for replica in await merge(reply) { try? await replica.persist() }
                try comparison.receive(reply, contents)
                for (name, replica) in all where comparison.isCurrent(name) { replica.current.fulfil(()) }
            }
            handle(.compared(with: peer, isPeerCurrent: comparison.isPeerCurrent))
        } catch {
            logger.debug(
                "cannot compare the replicated maps; retrying",
                metadata: ["node": "\(dialer.name(of: peer))", "error": "\(error)"])
            handle(.comparisonFailed(with: peer))
        }
    }

    private func call(_ peer: PeerID, _ request: MapMessage) async throws -> MapMessage {
        let reply = try await dialer.withStream(.replicatedMaps, to: peer, timeout: PeerClient.defaultTimeout) {
            try await $0.exchange(request.encoded)
        }
        return try MapMessage(decoding: reply)
    }

    private func serve(_ stream: any PeerStream) async throws {
        guard let bytes = try await stream.receive() else { throw PeerCallError.ended }
        let request = try MapMessage(decoding: bytes)
        for replica in await merge(request) { try await replica.persist() }
        guard let reply = request.reply(from: contents, isCurrent: state.withLock { $0.core.isCurrent }) else {
            throw PeerCallError.malformed("a reply instead of a request")
        }
        try await stream.send(reply.encoded)
        await stream.finish()
    }

    /// Merges the entries of a message, and returns their maps.
    private func merge(_ message: MapMessage) async -> [any AnyStoredReplica] {
        let items = Dictionary(grouping: message.items, by: \.map)
        var (named, isNews) = ([any AnyStoredReplica](), false)
        for (name, replica) in all {
            guard let entries = items[name]?.map(\.entry) else { continue }
            if await replica.receive(entries) { isNews = true }
            named.append(replica)
        }
        // The other members get a broadcast from its writer.
        if case .broadcast = message { return named }
        if isNews { handle(.learned) }
        return named
    }
}

/// Entries on their way to the peers that were live when they were written.
///
/// A peer gets a node's broadcasts in order, so waiting for the last one covers the earlier ones.
package struct MapBroadcast: Sendable {
    /// The time for a peer's call in progress, and for the one with these entries.
    private static let timeout = PeerClient.defaultTimeout * 2

    fileprivate let number: UInt64
    fileprivate let done: Promise<[PeerID]>
    fileprivate let maps: ReplicatedMaps

    /// Waits until every peer has stored the entries or has failed to, and returns the names of the latter.
    package func unconfirmed() async -> [String] {
        _ = try? await withTimeout(Self.timeout, clock: maps.clock) { try await done.value }
        let peers = maps.unconfirmed(number) ?? (try? done.outcome?.get()) ?? []
        return peers.map(maps.dialer.name(of:)).sorted()
    }
}

/// The file of a map without which the node must not start cannot be read completely.
package struct DamagedMapError: Error, CustomStringConvertible {
    let path: String

    package init(path: String) { self.path = path }

    package var description: String { "\(path) is damaged; copy it from another node" }
}
