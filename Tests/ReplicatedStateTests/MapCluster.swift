import ClusterModel
import ReplicatedState

/// A last-writer-wins entry that expires.
struct Note: ReplicatedEntry, Hashable {
    let key: UInt8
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

    final class Node {
        let number: Int
        var core: MapReplication
        var replicas: [String: Replica<Note>] = [:]
        var files: [String: [UInt8]] = [:]
        var isUp = false
        /// Rises with each crash, which ends the node's calls and timers.
        var boot = 0
        /// Nodes reach only those on the same side of a partition.
        var side = 0
        var skewSeconds = 0
        /// The members that it considers live, including itself.
        var members: [PeerID] = []
        var finished: [UInt64: ([PeerID]) -> Void] = [:]

        init(_ number: Int) {
            self.number = number
            core = MapReplication(selfID: PeerID(rawValue: UInt64(number)), random: SplitMix64(seed: 0))
        }

        var id: PeerID { PeerID(rawValue: UInt64(number)) }
        var contents: [String: any ReplicaContents] { replicas.mapValues { $0 } }
        var checksums: [UInt64?] { MapCluster.maps.map { replicas[$0]?.checksum } }

        func note(_ key: UInt8, in map: String = "a") -> Note? { replicas[map]?.table[key] }
    }

    struct Counts: Equatable {
        var broadcasts = 0
        var comparisons = 0
        /// All calls, including those above.
        var calls = 0
    }

    let nodes: [Node]
    var random: SplitMix64
    /// The shares of messages that are lost, and of writes that fail halfway, in percent.
    var (loss, failedWrites) = (0, 0)
    var runsAntiEntropy = false
    var counts = Counts()
    private var ticks = 0
    private var actions: [Int: [() -> Void]] = [:]
    private var broadcastCount: UInt64 = 0

    /// Starts all nodes at once.
    init(_ count: Int, seed: UInt64) {
        nodes = (0..<count).map(Node.init)
        random = SplitMix64(seed: seed)
        let members = nodes.map(\.id)
        for node in nodes {
            start(node)
            node.members = members
            // A node without entries does the same for one new member as for all.
            handle(.memberAppeared(members[(node.number + 1) % count]), at: node)
        }
    }

    var hasConverged: Bool { Set(nodes.map(\.checksums)).count == 1 }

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

    func crash(_ node: Node) { (node.isUp, node.boot, node.finished) = (false, node.boot + 1, [:]) }

    func start(_ node: Node) {
        node.core = MapReplication(selfID: node.id, random: SplitMix64(seed: random.next()))
        for map in Self.maps { node.replicas[map] = Replica(file: node.files[map]) }
        (node.isUp, node.members) = (true, [node.id])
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
            node.members = members
            for peer in appeared ?? [] { handle(.memberAppeared(peer), at: node) }
        }
    }

    // MARK: The shell

    /// Writes a note; `finished` gets the members that have not confirmed it.
    @discardableResult
    func publish(
        _ key: UInt8, in map: String = "a", at node: Node, ttl: UInt32? = nil, padding: Int = 0,
        finished: @escaping (Note, [PeerID]) -> Void = { _, _ in }
    ) -> (note: Note, isStored: Bool) {
        let generation = max(seconds(at: node), (node.note(key, in: map)?.generation ?? 0) + 1)
        let note = Note(
            key: key, generation: generation, writer: UInt16(node.number),
            expires: ttl.map { seconds(at: node) + $0 } ?? .max, padding: padding)
        node.replicas[map]?.merge([note])
        broadcastCount += 1
        node.finished[broadcastCount] = { finished(note, $0) }
        handle(.published(broadcastCount, [MapItem(map: map, entry: note.encoded)]), at: node)
        return (note, persist(node))
    }

    func removeExpired(at node: Node) {
        for map in Self.maps {
            let expired = node.replicas[map]?.table.entries.filter { $0.expires <= seconds(at: node) } ?? []
            node.replicas[map]?.remove(expired.sorted { $0.key < $1.key })
        }
    }

    func handle(_ event: MapReplication.Event, at node: Node) {
        let effects = node.core.handle(event, at: .zero + Self.tick * ticks) {
            .init(members: node.members, hasEntries: node.replicas.values.contains { $0.count > 0 })
        }
        for effect in effects {
            switch effect {
            case .send(let messages, let peer): send(messages[...], from: node, to: peer)
            case .finish(let number, let unconfirmed): node.finished.removeValue(forKey: number)?(unconfirmed)
            case .compare(let peer):
                counts.comparisons += 1
                advance(MapComparison(node.contents), at: node, with: peer)
            case .wake(let delay): after(delay, at: node) { $0.handle(.woke, at: node) }
            case .markCurrent: break
            }
        }
    }

    private func send(_ messages: ArraySlice<MapMessage>, from node: Node, to peer: PeerID) {
        guard let message = messages.first else { return handle(.sent(to: peer, isConfirmed: true), at: node) }
        counts.broadcasts += 1
        call(peer, message, from: node) { cluster, reply in
            guard reply == .stored else { return cluster.handle(.sent(to: peer, isConfirmed: false), at: node) }
            cluster.send(messages.dropFirst(), from: node, to: peer)
        }
    }

    private func advance(_ comparison: MapComparison, at node: Node, with peer: PeerID) {
        guard let request = comparison.request else {
            return handle(.compared(with: peer, isPeerCurrent: comparison.isPeerCurrent), at: node)
        }
        call(peer, request, from: node) { cluster, reply in
            var next = comparison
            if let reply { _ = cluster.merge(reply, at: node) }
            guard let reply, (try? next.receive(reply, node.contents)) != nil else {
                return cluster.handle(.comparisonFailed(with: peer), at: node)
            }
            cluster.advance(next, at: node, with: peer)
        }
    }

    /// Makes a call, whose reply is nil if it fails.
    private func call(
        _ peer: PeerID, _ request: MapMessage, from node: Node, then: @escaping (MapCluster, MapMessage?) -> Void
    ) {
        counts.calls += 1
        let server = nodes[Int(peer.rawValue)]
        after(Self.tick * (1 + below(3)), at: node) { cluster in
            var reply: MapMessage?
            if server.isUp, server.side == node.side, let request = cluster.transmit(request),
                cluster.merge(request, at: server)
            {
                reply = request.reply(from: server.contents, isCurrent: server.core.isCurrent).flatMap(cluster.transmit)
            }
            cluster.after(reply == nil ? Self.callTimeout : Self.tick, at: node) { [reply] in then($0, reply) }
        }
    }

    private func transmit(_ message: MapMessage) -> MapMessage? {
        let bytes = message.encoded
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
        if isNews { handle(.learned, at: node) }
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
