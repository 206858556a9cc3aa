package import ClusterModel
package import Gossip
package import Logging
package import ReplicatedState
internal import Synchronization
package import Tasks

extension PeerService {
    /// Reads and compares all maps; its messages are `MapMessage`.
    package static let replicatedMaps = Self("replicatedMaps")
    /// The same protocol for the calls of a writer, which have their own counters because they can go to every member.
    package static let mapWrites = Self("mapWrites")
}

/// A node's replicated maps: the shell of `MapReplication` and `MapComparison`, and their peer service.
package final class ReplicatedMaps: NodeComponent {
    /// The start of a map's file, which ends with the version of its format.
    package static var fileHeader: [UInt8] { MapFile.magic }

    private struct State {
        var core: MapReplication
        /// The number of the last read or write.
        var count: UInt64 = 0
        /// Each is fulfilled with the peers that did not confirm.
        var broadcasts: [UInt64: Promise<[PeerID]>] = [:]
        /// Each is fulfilled with the witnesses that its quorum lacks.
        var quorums: [UInt64: Promise<[PeerID]>] = [:]
        /// The reading of the clock until which readers wait for `joined`.
        var joinDeadline: Duration
        /// The members that were suspected and have neither died nor left since.
        var suspected: Set<PeerID> = []
    }

    /// The time for which a build waits for a quorum.
    ///
    /// It is longer than gossip takes to declare frozen witnesses dead, which brings others in their place.
    package static let quorumTimeout = Duration.seconds(40)
    /// The time after the start for which a node that expects peers does not take itself for the only witness.
    private static let joinTimeout = Duration.seconds(5)
    /// The delay before a read or a write without a quorum is repeated, with the witnesses of that time.
    fileprivate static let retryDelay = Duration.milliseconds(250)

    private let state: Mutex<State>
    /// Fulfilled once a peer has answered, and so the member list is that of the cluster.
    private let joined = Promise<Void>()
    /// For each list of maps, the read that waits for the one in progress.
    private let reads: SingleFlight<[String], Bool>
    private let readLock = KeyedLock<[String]>()
    private let bootID: UInt64
    private let replicas = Mutex<[String: any AnyStoredReplica]>([:])
    private let storage: any MapStorage
    fileprivate let jobs: TaskRegistry
    private let logger: Logger
    fileprivate let dialer: any PeerDialer

    /// Creates the shell without any map; `seed` determines its choice of peers.
    ///
    /// `bootID` is the one that the node announces. It `expectsPeers` if it has seeds or former peers.
    package init(
        storage: any MapStorage, dialer: any PeerDialer, bootID: UInt64 = 0, expectsPeers: Bool = false, seed: UInt64,
        jobs: TaskRegistry, logger: Logger
    ) {
        let random = SplitMix64(seed: seed ^ dialer.selfID.rawValue)
        let core = MapReplication(selfID: dialer.selfID, random: random)
        state = Mutex(State(core: core, joinDeadline: dialer.clock.elapsed + Self.joinTimeout))
        self.storage = storage
        self.dialer = dialer
        self.bootID = bootID
        self.jobs = jobs
        self.logger = logger
        reads = SingleFlight(jobs: jobs)
        if !expectsPeers { joined.fulfil(()) }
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
    ///     the map must be small. Other maps lose their damaged entries until a peer sends them again. Only news
    ///     of an essential map is passed on at once, because it is read without a `catchUp`.
    ///   - isBroadcast: whether a writer also sends its entries to the members that are no witnesses, without waiting.
    ///     Each build catches up with such a map, and then rarely finds a difference.
    ///   - observer: receives the entries that are added later.
    /// - Returns: the map.
    /// - Throws: `DamagedMapError` for an essential map, or the error of reading the file.
    package func open<Entry: ReplicatedEntry>(
        _ type: Entry.Type, named name: String, isEssential: Bool = false, isBroadcast: Bool = true,
        observer: @escaping ReplicatedMap<Entry>.Observer = { _, _ in }
    ) throws -> ReplicatedMap<Entry> {
        var read = Replica<Entry>(file: try storage.read(name), appends: !isEssential)
        if read.wasDamaged {
            let path = storage.path(of: name)
            guard !isEssential else { throw DamagedMapError(path: path) }
            logger.warning(
                "ignoring incomplete or damaged entries; other nodes send them again", metadata: ["path": "\(path)"])
        }
        for (path, bytes) in try storage.copies(of: name) {
            let copy: Replica<Entry> = Replica(file: bytes, appends: !isEssential)
            guard !copy.wasDamaged || !isEssential else { throw DamagedMapError(path: path) }
            let entries: [[UInt8]] = copy.fingerprints(in: Array(UInt8.min...UInt8.max)).compactMap(copy.entry)
            read.merge(try entries.map { try Entry(decoding: $0) })
        }
        let replica = StoredReplica(
            read, named: name, isEssential: isEssential, isBroadcast: isBroadcast, observer: observer,
            storage: storage, logger: logger)
        let isNew = replicas.withLock { $0.updateValue(replica, forKey: name) == nil }
        precondition(isNew, "the replicated map \(name) is opened twice")
        return ReplicatedMap(replica: replica, maps: self)
    }

    package func register(in services: inout PeerServiceRegistry) {
        for service in [PeerService.replicatedMaps, .mapWrites] {
            services.register(service) { stream, _ in try await self.serve(stream) }
        }
    }

    /// Stores what only a map's file or only one of its copies had.
    package func start() async {
        for replica in all { try? await replica.value.persistWithCopies() }
    }

    /// Starts periodic anti-entropy and repeats failed writes, until the task is cancelled.
    package func run() async {
        state.withLock { $0.joinDeadline = clock.elapsed + Self.joinTimeout }
        while (try? await clock.sleep(for: MapReplication.antiEntropyInterval)) != nil {
            handle(.intervalElapsed)
            for replica in all { try? await replica.value.persistWithCopies() }
        }
    }

    package func memberChanged(_ change: MemberChange) async {
        let peer = change.member.id
        guard peer != dialer.selfID else { return }
        switch change.kind {
        case .suspected:
            state.withLock { _ = $0.suspected.insert(peer) }
            handle(.memberLost)
        case .died, .left:
            state.withLock { _ = $0.suspected.remove(peer) }
            handle(.memberLost)
        // `ClusterShell` reports a stall as a suspicion, and its end as a return without a death.
        case .returned where state.withLock({ $0.suspected.remove(peer) != nil }): handle(.stallEnded(peer))
        case .joined, .restarted, .returned, .refuted: handle(.memberAppeared(peer))
        case .updated, .load, .cacheSummary, .condition: break
        }
    }

    /// Merges encoded entries that come from outside the cluster, and stores them if the disk allows it.
    package func receive(_ entries: [[UInt8]], of map: String) async {
        guard let replica = replicas.withLock({ $0[map] }), await replica.receive(entries) else { return }
        try? await replica.persist()
    }

    // MARK: Writes and reads

    func write(_ items: [MapItem], toAll: Bool, required: [PeerID] = []) -> MapBroadcast {
        let ((number, quorum), done) = (newQuorum(), Promise<[PeerID]>())
        state.withLock { $0.broadcasts[number] = done }
        handle(.published(number, items, toAll: toAll, required: required))
        return MapBroadcast(number: number, items: items, done: done, quorum: quorum, maps: self)
    }

    fileprivate func unconfirmed(_ number: UInt64) -> [PeerID]? { state.withLock { $0.core.unconfirmed(number) } }

    func catchUp(_ map: String, within limit: Duration) async -> Bool {
        let maps = names(readWith: map)
        let isCurrent = try? await withTimeout(limit, clock: clock) { [self] in
            let wait = state.withLock { $0.joinDeadline } - clock.elapsed
            if joined.outcome == nil, wait > .zero {
                _ = try await withTimeout(wait, clock: clock) { try await self.joined.value }
            }
            while try await !nextRead(of: maps) { try await clock.sleep(for: Self.retryDelay) }
            for (name, replica) in all where maps.contains(name) { try await replica.waitForObserver() }
            return true
        }
        return isCurrent == true
    }

    func catchUp(_ map: String, with peer: PeerID) async -> Bool { await pull(names(readWith: map), from: peer) {} }

    private func names(readWith map: String) -> [String] {
        all.filter { $0.key == map || $0.value.isBroadcast }.map(\.key)
    }

    /// Returns whether the next read that starts has its quorum.
    ///
    /// Readers share it, so that no number of clients can flood the witnesses.
    private func nextRead(of maps: [String]) async throws -> Bool {
        try await reads.run(maps) { [self] in
            try await readLock.withLock(maps) {
                // A reader that comes from now on may need a write that this read misses.
                reads.forget(maps)
                let (number, quorum) = newQuorum()
                handle(.readRequested(number, maps: maps, hasResumed: await dialer.hasJustResumed()))
                return try await quorum.value == []
            }
        }
    }

    private func newQuorum() -> (number: UInt64, lacking: Promise<[PeerID]>) {
        let lacking = Promise<[PeerID]>()
        let number = state.withLock { state in
            state.count += 1
            state.quorums[state.count] = lacking
            return state.count
        }
        return (number, lacking)
    }

    // MARK: Effects

    /// In the order of their names, so that a simulation can be replayed.
    private var all: [(key: String, value: any AnyStoredReplica)] {
        replicas.withLock { $0 }.sorted { $0.key < $1.key }
    }

    /// This node's copies, by the names of their maps.
    package var contents: [String: any ReplicaContents] { replicas.withLock { $0 }.mapValues { $0.contents } }

    private func view() -> MapReplication.View {
        let peers = dialer.livePeers
        var (members, bootIDs) = (peers.map(\.id), peers.map(\.bootID))
        let own = members.partitioningIndex { $0 > dialer.selfID }
        members.insert(dialer.selfID, at: own)
        bootIDs.insert(bootID, at: own)
        return MapReplication.View(
            members: members, bootIDs: bootIDs, hasEntries: contents.values.contains { $0.count > 0 })
    }

    private func handle(_ event: MapReplication.Event) {
        let now = MonotonicInstant.zero + clock.elapsed
        for effect in state.withLock({ $0.core.handle(event, at: now, view: view) }) {
            switch effect {
            case .send(let messages, let peer): jobs.start { await self.send(messages, to: peer) }
            case .finish(let number, let unconfirmed):
                state.withLock { $0.broadcasts.removeValue(forKey: number) }?.fulfil(unconfirmed)
            case .pull(let number, let maps, let peer):
                let ended = Promise<Void>()
                // Finds a frozen witness at the start of a build, so that the build's later calls wait less for it.
                jobs.start { try? await self.dialer.whileResponsive(peer) { try await ended.value } }
                jobs.start {
                    let isComplete = await self.pull(maps, from: peer) { self.handle(.pullAnswered(number, by: peer)) }
                    ended.fulfil(())
                    self.handle(.pulled(number, from: peer, isComplete: isComplete))
                }
            case .decide(let number, let lacking):
                state.withLock { $0.quorums.removeValue(forKey: number) }?.fulfil(lacking)
            case .startGrace(let number): handle(.graceElapsed(number), after: Quorums.gracePeriod)
            case .compare(let peer): jobs.start { await self.compare(with: peer) }
            case .wake(let delay): handle(.woke, after: delay)
            case .markCurrent: for replica in all { replica.value.current.fulfil(()) }
            }
        }
    }

    private func handle(_ event: MapReplication.Event, after delay: Duration) {
        jobs.start { if (try? await self.clock.sleep(for: delay)) != nil { self.handle(event) } }
    }

    private func send(_ messages: [MapMessage], to peer: PeerID) async {
        let isConfirmed = try? await call(peer, .mapWrites) { exchange in
            for message in messages {
                guard case .stored = try await exchange(message) else { return false }
            }
            return true
        }
        handle(.sent(to: peer, isConfirmed: isConfirmed == true))
    }

    private func compare(with peer: PeerID) async {
        do {
            let isPeerCurrent = try await call(peer) { exchange in
                var comparison = MapComparison(contents)
                while let request = comparison.request {
                    let reply = try await exchange(request)
                    joined.fulfil(())
                    // A full disk must not keep this node from catching up in memory.
                    for replica in await merge(reply) { try? await replica.persist() }
                    try comparison.receive(reply, contents)
                    for (name, replica) in all where comparison.isCurrent(name) { replica.current.fulfil(()) }
                }
                return comparison.isPeerCurrent
            }
            handle(.compared(with: peer, isPeerCurrent: isPeerCurrent))
        } catch {
            logger.debug(
                "cannot compare the replicated maps; retrying",
                metadata: ["node": "\(dialer.name(of: peer))", "error": "\(error)"])
            handle(.comparisonFailed(with: peer))
        }
    }

    /// Fetches what a peer has of some maps, and returns whether that has succeeded.
    private func pull(_ maps: [String], from peer: PeerID, answered: () -> Void) async -> Bool {
        let isComplete = try? await call(peer) { exchange in
            var comparison = MapComparison(contents.filter { maps.contains($0.key) }, onlyFetches: true)
            while let request = comparison.request {
                let reply = try await exchange(request)
                if case .compare = request { answered() }
                // No reader waits for the disk.
                for replica in await merge(reply) { jobs.start { try? await replica.persist() } }
                try comparison.receive(reply, contents)
            }
            return true
        }
        return isComplete == true
    }

    /// Makes one call, in which `body` exchanges any number of requests for their replies.
    private func call(
        _ peer: PeerID, _ service: PeerService = .replicatedMaps,
        _ body: (_ exchange: (MapMessage) async throws -> MapMessage) async throws -> Bool
    ) async throws -> Bool {
        let timeout = PeerCallError.timedOut(service, peer)
        return try await dialer.withStream(service, to: peer) { stream in
            try await body { request in
                let reply = try await withTimeout(PeerClient.defaultTimeout, orThrow: timeout, clock: clock) {
                    // A reset is what ends a wait for the stream.
                    try await withTaskCancellationHandler {
                        try await stream.send(request.encoded)
                        return try MapMessage(decoding: await stream.receiveBytes())
                    } onCancel: {
                        stream.reset()
                    }
                }
                if let sets = reply.witnessSets { handle(.witnessesReported(sets, by: peer)) }
                return reply
            }
        }
    }

    private func serve(_ stream: any PeerStream) async throws {
        var compared: [String: any ReplicaContents] = [:]
        // The caller resets the stream when it has all replies.
        while let bytes = try? await stream.receive() {
            let request = try MapMessage(decoding: bytes)
            for replica in await merge(request) { try await replica.persist() }
            // Before the maps are read: a set that is forgotten by now has been handed over.
            let now = MonotonicInstant.zero + clock.elapsed
            let (isCurrent, sets) = state.withLock { ($0.core.isCurrent, $0.core.witnessSets(at: now)) }
            if case .compare = request { compared = request.differing(among: contents) }
            guard let reply = request.reply(from: compared, isCurrent: isCurrent, witnessSets: sets) else {
                throw PeerCallError.malformed("a reply instead of a request")
            }
            try await stream.send(reply.encoded)
        }
        await stream.finish()
    }

    /// Merges the entries of a message, and returns their maps.
    private func merge(_ message: MapMessage) async -> [any AnyStoredReplica] {
        let items = Dictionary(grouping: message.items, by: \.map)
        var (named, isNews) = ([any AnyStoredReplica](), false)
        for (name, replica) in all {
            guard let entries = items[name]?.map(\.entry) else { continue }
            if await replica.receive(entries), replica.isEssential { isNews = true }
            named.append(replica)
        }
        // The other members get a broadcast from its writer.
        if case .broadcast = message { return named }
        if isNews { handle(.learned) }
        return named
    }
}

/// Entries on their way to peers that were live when they were written.
package struct MapBroadcast: Sendable {
    /// The time for a peer's call in progress, and for the one with these entries.
    private static let timeout = PeerClient.defaultTimeout * 2

    fileprivate let number: UInt64
    fileprivate let items: [MapItem]
    fileprivate let done: Promise<[PeerID]>
    fileprivate let quorum: Promise<[PeerID]>
    fileprivate let maps: ReplicatedMaps

    /// Waits until every peer has stored the entries or has failed to, and returns the names of the latter.
    package func unconfirmed() async -> [String] {
        _ = try? await withTimeout(Self.timeout, clock: maps.clock) { try await done.value }
        let peers = maps.unconfirmed(number) ?? (try? done.outcome?.get()) ?? []
        return peers.map(maps.dialer.name(of:)).sorted()
    }

    /// Repeats the write until a majority of the witnesses has it, for at most `ReplicatedMaps.quorumTimeout`.
    func waitForQuorum() async throws(QuorumError) {
        var (write, lacking) = (self, [PeerID]())
        let deadline = maps.clock.elapsed + ReplicatedMaps.quorumTimeout
        while true {
            if !maps.jobs.isStopped {
                let left = max(.zero, deadline - maps.clock.elapsed)
                _ = try? await withTimeout(left, clock: maps.clock) { [write] in try await write.quorum.value }
            }
            let decided = try? write.quorum.outcome?.get()
            if decided == [] { return }
            lacking = decided ?? maps.unconfirmed(write.number) ?? lacking
            guard !maps.jobs.isStopped, maps.clock.elapsed + ReplicatedMaps.retryDelay < deadline,
                (try? await maps.clock.sleep(for: ReplicatedMaps.retryDelay)) != nil
            else { throw QuorumError(nodes: lacking.map(maps.dialer.name(of:)).sorted()) }
            write = maps.write(items, toAll: false)
        }
    }
}

/// Too few witnesses have confirmed a write, so readers at other nodes may miss it until they respond.
package struct QuorumError: Error, CustomStringConvertible {
    /// The names of the nodes that did not confirm it.
    let nodes: [String]

    package var description: String {
        "these nodes did not confirm it: \(nodes.joined(separator: ", ")); try again, or check the connections with "
            + "`peerbuild doctor`"
    }
}

/// The file of a map without which the node must not start cannot be read completely.
package struct DamagedMapError: Error, CustomStringConvertible {
    let path: String

    package var description: String { "\(path) is damaged; copy it from another node" }
}
