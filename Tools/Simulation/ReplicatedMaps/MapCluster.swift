internal import ClusterModel
internal import ReplicatedState

/// A last-writer-wins entry that expires.
struct Note: ReplicatedEntry, Hashable {
    let key: UInt16
    /// The writer's wall clock in seconds, or more if it knew a later version.
    var generation: UInt32
    var writer: UInt16 = 0
    var expires = UInt32.max
    var padding = 0

    func supersedes(_ other: Self) -> Bool { (generation, writer) > (other.generation, other.writer) }

    var encoded: [UInt8] {
        var bytes = ByteWriter()
        bytes.append(key)
        bytes.append(generation)
        bytes.append(writer)
        bytes.append(expires)
        return bytes.bytes + [UInt8](repeating: 0, count: padding)
    }
}

extension Note {
    init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        self.init(
            key: try reader.read(), generation: try reader.read(), writer: try reader.read(), expires: try reader.read()
        )
        padding = reader.remaining
    }
}

/// Nodes that run the cores of the replicated maps on a virtual clock, with a lossy network and disk.
final class MapCluster {
    static let maps = ["a", "b"]
    private static let tick = Duration.milliseconds(10)
    private static let callTimeout = Duration.seconds(5)
    private static let retryDelay = Duration.milliseconds(250)

    final class Node {
        let number: Int
        var core: MapReplication
        var replicas: [String: Replica<Note>] = [:]
        var files: [String: [UInt8]] = [:]
        var isUp = false
        /// Rises with each crash, which ends the node's calls and timers.
        var boot = 0
        /// The time of its last start.
        var bootID: UInt64 = 0
        /// Nodes reach only those on the same side of a partition.
        var side = 0
        /// Whether it was frozen since it last updated its `members`.
        var hasResumed = false
        var skewSeconds = 0
        /// The members that it considers live, including itself.
        var members: [PeerID] = []
        var finished: [UInt64: ([PeerID]) -> Void] = [:]
        /// Each gets whether its read or write has a quorum.
        var decided: [UInt64: (Bool) -> Void] = [:]
        /// What it has sent and received.
        var (messages, bytes) = (0, 0)

        init(_ number: Int) {
            self.number = number
            core = MapReplication(selfID: PeerID(rawValue: UInt64(number)), random: SplitMix64(seed: 0))
        }

        var id: PeerID { PeerID(rawValue: UInt64(number)) }
        var contents: [String: any ReplicaContents] { replicas.mapValues { $0 } }
        var checksums: [UInt64?] { MapCluster.maps.map { replicas[$0]?.checksum } }

        func note(_ key: UInt16, in map: String = "a") -> Note? { replicas[map]?.table[key] }
    }

    struct Counts: Equatable {
        var broadcasts = 0
        var comparisons = 0
        /// All requests, including those above.
        var calls = 0
    }

    /// The maps from which a peer answers the requests of one comparison.
    private final class Snapshot {
        var maps: [String: any ReplicaContents] = [:]
    }

    let nodes: [Node]
    var random: SplitMix64
    /// The shares of messages that are lost, and of writes that fail halfway, in percent.
    var (loss, failedWrites) = (0, 0)
    var runsAntiEntropy = false
    /// Whether the maps are essential.
    var spreadsNews = true
    var counts = Counts()
    /// The writes that had their quorum, and the number of later reads that had one too, but missed such a write.
    private(set) var decidedWrites: [(map: String, note: Note)] = []
    private(set) var staleReads = 0
    /// The longest time until a read or a write was decided.
    private(set) var longestWait = Duration.zero
    private var ticks = 0
    private var actions: [Int: [() -> Void]] = [:]
    private var lastNumber: UInt64 = 0

    /// Starts all nodes at once, except for the `absent` ones.
    init(_ count: Int, absent: Set<Int> = [], seed: UInt64) {
        nodes = (0..<count).map(Node.init)
        random = SplitMix64(seed: seed)
        let present = nodes.filter { !absent.contains($0.number) }
        let members = present.map(\.id)
        for (index, node) in present.enumerated() {
            start(node)
            node.members = members
            // A node without entries does the same for one new member as for all.
            handle(.memberAppeared(members[(index + 1) % members.count]), at: node)
        }
    }

    var hasConverged: Bool { Set(nodes.map(\.checksums)).count == 1 }

    var elapsed: Duration { Self.tick * ticks }

    func below(_ limit: Int) -> Int { Int(random.next() % UInt64(limit)) }

    func seconds(at node: Node) -> UInt32 { UInt32(100_000 + ticks / 100 + node.skewSeconds) }

    func run(for duration: Duration) {
        for _ in 0..<Int(duration / Self.tick) {
            ticks += 1
            for action in actions.removeValue(forKey: ticks) ?? [] { action() }
        }
    }

    /// Returns what a change and the following time cost.
    func counts(over duration: Duration, after change: () -> Void = {}) -> Counts {
        counts = Counts()
        change()
        run(for: duration)
        return counts
    }

    // MARK: Faults

    func crash(_ node: Node) {
        (node.isUp, node.boot, node.finished, node.decided) = (false, node.boot + 1, [:], [:])
    }

    func start(_ node: Node) {
        node.core = MapReplication(selfID: node.id, random: SplitMix64(seed: random.next()))
        for map in Self.maps { node.replicas[map] = Replica(file: node.files[map]) }
        (node.isUp, node.members, node.bootID) = (true, [node.id], UInt64(ticks))
        antiEntropy(at: node, after: .seconds(1 + below(30)))
    }

    /// Lets the failure detectors of `observers` notice all crashes, starts and partitions.
    func detect(at observers: [Node]? = nil) {
        let sides = Dictionary(grouping: nodes.filter(\.isUp), by: \.side).mapValues { $0.map(\.id) }
        let changed = (observers ?? nodes).filter(\.isUp)
        // Most nodes have the same view, so each difference is computed once.
        var differences: [(before: [PeerID], side: Int, appeared: [PeerID])] = []
        for node in changed {
            let (before, members) = (node.members, sides[node.side] ?? [])
            var appeared = differences.first { $0.side == node.side && $0.before == before }?.appeared
            if appeared == nil {
                appeared = Set(members).subtracting(before).sorted()
                differences.append((before, node.side, appeared ?? []))
            }
            (node.members, node.hasResumed) = (members, false)
            for peer in appeared ?? [] { handle(.memberAppeared(peer), at: node) }
            if before.count + (appeared?.count ?? 0) > members.count { handle(.memberLost, at: node) }
        }
    }

    // MARK: The shell

    /// Writes a note; `finished` gets the members that have not confirmed it.
    @discardableResult
    func publish(
        _ key: UInt16, in map: String = "a", at node: Node, toAll: Bool = true, ttl: UInt32? = nil, padding: Int = 0,
        finished: @escaping (Note, [PeerID]) -> Void = { _, _ in }
    ) -> (note: Note, isStored: Bool) {
        let generation = max(seconds(at: node), (node.note(key, in: map)?.generation ?? 0) + 1)
        let note = Note(
            key: key, generation: generation, writer: UInt16(node.number),
            expires: ttl.map { seconds(at: node) + $0 } ?? .max, padding: padding)
        node.replicas[map]?.merge([note])
        let number = newQuorum(at: node) { cluster, isReached in
            if isReached { cluster.decidedWrites.append((map, note)) }
        }
        node.finished[number] = { finished(note, $0) }
        handle(.published(number, [MapItem(map: map, entry: note.encoded)], toAll: toAll, required: []), at: node)
        return (note, persist(node))
    }

    /// Catches up with some maps, and tries again until that has a quorum.
    func read(_ maps: [String], at node: Node, then: @escaping () -> Void = {}) {
        let earlier = decidedWrites.filter { maps.contains($0.map) }
        let number = newQuorum(at: node) { cluster, isReached in
            guard isReached else {
                return cluster.after(Self.retryDelay, at: node) { $0.read(maps, at: node, then: then) }
            }
            let isCurrent = earlier.allSatisfy { node.note($1.key, in: $0).map($1.supersedes) == false }
            if !isCurrent { cluster.staleReads += 1 }
            then()
        }
        handle(.readRequested(number, maps: maps, hasResumed: node.hasResumed), at: node)
    }

    private func newQuorum(at node: Node, then: @escaping (MapCluster, _ isReached: Bool) -> Void) -> UInt64 {
        lastNumber += 1
        node.decided[lastNumber] = { [unowned self, start = elapsed] isReached in
            longestWait = max(longestWait, elapsed - start)
            then(self, isReached)
        }
        return lastNumber
    }

    func removeExpired(at node: Node) {
        for map in Self.maps {
            let expired = node.replicas[map]?.table.entries.filter { $0.expires <= seconds(at: node) } ?? []
            node.replicas[map]?.remove(expired.sorted { $0.key < $1.key })
        }
    }

    func handle(_ event: MapReplication.Event, at node: Node) {
        let effects = node.core.handle(event, at: .zero + elapsed) {
            .init(
                members: node.members, bootIDs: node.members.map { nodes[Int($0.rawValue)].bootID },
                hasEntries: node.replicas.values.contains { $0.count > 0 })
        }
        for effect in effects {
            switch effect {
            case .send(let messages, let peer): send(messages[...], from: node, to: peer)
            case .finish(let number, let unconfirmed): node.finished.removeValue(forKey: number)?(unconfirmed)
            case .compare(let peer):
                counts.comparisons += 1
                advance(MapComparison(node.contents), at: node, with: peer, Snapshot()) { complete in
                    complete.map { .compared(with: peer, isPeerCurrent: $0.isPeerCurrent) }
                        ?? .comparisonFailed(with: peer)
                }
            case .pull(let number, let maps, let peer):
                let comparison = MapComparison(node.contents.filter { maps.contains($0.key) }, onlyFetches: true)
                advance(comparison, at: node, with: peer, Snapshot(), answered: .pullAnswered(number, by: peer)) {
                    .pulled(number, from: peer, isComplete: $0 != nil)
                }
            case .startGrace(let number):
                after(Quorums.gracePeriod, at: node) { $0.handle(.graceElapsed(number), at: node) }
            case .decide(let number, let lacking): node.decided.removeValue(forKey: number)?(lacking.isEmpty)
            case .wake(let delay): after(delay, at: node) { $0.handle(.woke, at: node) }
            case .markCurrent: break
            }
        }
    }

    private func send(_ messages: ArraySlice<MapMessage>, from node: Node, to peer: PeerID) {
        guard let message = messages.first else { return handle(.sent(to: peer, isConfirmed: true), at: node) }
        counts.broadcasts += 1
        call(peer, message, from: node, Snapshot()) { cluster, reply in
            guard case .stored? = reply else { return cluster.handle(.sent(to: peer, isConfirmed: false), at: node) }
            cluster.send(messages.dropFirst(), from: node, to: peer)
        }
    }

    /// Runs a comparison; `ended` gets it if it is complete, and nil if a request fails.
    private func advance(
        _ comparison: MapComparison, at node: Node, with peer: PeerID, _ snapshot: Snapshot,
        answered: MapReplication.Event? = nil, ended: @escaping (MapComparison?) -> MapReplication.Event
    ) {
        guard let request = comparison.request else { return handle(ended(comparison), at: node) }
        call(peer, request, from: node, snapshot) { cluster, reply in
            var next = comparison
            if let reply { _ = cluster.merge(reply, at: node) }
            guard let reply, (try? next.receive(reply, node.contents)) != nil else {
                return cluster.handle(ended(nil), at: node)
            }
            if let answered { cluster.handle(answered, at: node) }
            cluster.advance(next, at: node, with: peer, snapshot, ended: ended)
        }
    }

    /// Makes a call, whose reply is nil if it fails.
    private func call(
        _ peer: PeerID, _ request: MapMessage, from node: Node, _ snapshot: Snapshot,
        then: @escaping (MapCluster, MapMessage?) -> Void
    ) {
        counts.calls += 1
        let server = nodes[Int(peer.rawValue)]
        after(Self.tick * (1 + below(3)), at: node) { cluster in
            var reply: MapMessage?
            if server.isUp, server.side == node.side, let request = cluster.transmit(request, [node, server]),
                cluster.merge(request, at: server)
            {
                if case .compare = request { snapshot.maps = request.differing(among: server.contents) }
                let sets = server.core.witnessSets(at: .zero + cluster.elapsed)
                reply = request.reply(from: snapshot.maps, isCurrent: server.core.isCurrent, witnessSets: sets)
                    .flatMap { cluster.transmit($0, [node, server]) }
            }
            cluster.after(reply == nil ? Self.callTimeout : Self.tick, at: node) { [reply] cluster in
                if let sets = reply?.witnessSets { cluster.handle(.witnessesReported(sets, by: peer), at: node) }
                then(cluster, reply)
            }
        }
    }

    private func transmit(_ message: MapMessage, _ ends: [Node]) -> MapMessage? {
        let bytes = message.encoded
        for node in ends { (node.messages, node.bytes) = (node.messages + 1, node.bytes + bytes.count) }
        return below(100) < loss || bytes.count > PeerStreamLimits.messageBytesMax
            ? nil : try? MapMessage(decoding: bytes)
    }

    /// Returns whether the entries of the message are durable.
    private func merge(_ message: MapMessage, at node: Node) -> Bool {
        guard !message.items.isEmpty else { return true }
        var isNews = false
        for item in message.items {
            guard let note = try? Note(decoding: item.entry) else { return false }
            if node.replicas[item.map]?.merge([note]).isNews == true { isNews = true }
        }
        if case .broadcast = message { isNews = false }
        if isNews, spreadsNews { handle(.learned, at: node) }
        return persist(node)
    }

    private func persist(_ node: Node) -> Bool {
        var isStored = true
        for map in Self.maps {
            guard let write = node.replicas[map]?.takeWrite() else { continue }
            let fails = below(100) < failedWrites
            switch write {
            case .append(let bytes): node.files[map]? += bytes.prefix(fails ? below(bytes.count) : bytes.count)
            case .replace(let contents): if !fails { node.files[map] = MapFile.snapshot(of: contents) }
            }
            if fails { node.replicas[map]?.writeFailed() }
            isStored = isStored && !fails
        }
        return isStored
    }

    private func antiEntropy(at node: Node, after delay: Duration) {
        after(delay, at: node) { cluster in
            if cluster.runsAntiEntropy { cluster.handle(.intervalElapsed, at: node) }
            cluster.antiEntropy(at: node, after: MapReplication.antiEntropyInterval)
        }
    }

    private func after(_ delay: Duration, at node: Node, _ action: @escaping (MapCluster) -> Void) {
        actions[ticks + max(1, Int(delay / Self.tick)), default: []].append { [unowned self, boot = node.boot] in
            if node.boot == boot { action(self) }
        }
    }
}
