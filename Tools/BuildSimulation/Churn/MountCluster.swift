internal import CacheMap
internal import CacheMounts
internal import ClusterModel
internal import Transfer

/// Nodes that use one mount, in steps of a second; a search takes no time.
struct MountCluster {
    static let key = "mount"
    /// A member list lags by up to 3 s, and a cache map by up to 4 s.
    static let settleSeconds = 10

    struct Node {
        var arbiters: MountArbiters
        let lag: Int
        var live: Set<PeerID>
        var register = MountRegister()
        var boot: UInt64 = 1
        var isRunning = true
        /// The time from which its views advance again, after it was frozen.
        var staleUntil = 0
        var mapTime = -1
        var changesSeen = 0
        var state: HolderState?
        var version = MountVersion.empty
        var digests: [(time: Int, keys: [CacheKey])] = []
        /// The time until which others may miss its writes, because it was declared dead.
        var absentUntil = 0
    }

    var random: SplitMix64
    /// Whether the calls that a search does not wait for are lost.
    let losesCalls: Bool
    var now = 0
    var nodes: [PeerID: Node] = [:]
    var changes: [(time: Int, node: PeerID, boot: UInt64?, isReturn: Bool)] = []
    /// The writes of each node's finished steps.
    var finished: [PeerID: MountVersion] = [:]
    var lastNumber: UInt64 = 0
    /// The calls of the last search, and whether it needed a node that was silent.
    var (calls, hasWaited) = (0, false)
    var searchesWithQuorum = 0
    /// The calls of all searches.
    private(set) var allCalls = 0
    /// The nodes in the order of their first start.
    private(set) var ids: [PeerID] = []
    private(set) var violations: [String] = []

    var running: [PeerID] { nodes.filter(\.value.isRunning).keys.sorted() }

    init(seed: UInt64, size: Int, losesCalls: Bool) {
        (random, self.losesCalls) = (SplitMix64(seed: seed), losesCalls)
        for _ in 0..<size { join() }
        advance(by: 2 * Self.settleSeconds)
    }

    mutating func draw(_ count: Int) -> Int { Int(random.next() % UInt64(count)) }

    mutating func pick(_ nodes: [PeerID]) -> PeerID { nodes[draw(nodes.count)] }

    private mutating func boot(_ id: PeerID) -> Node {
        let arbiters = MountArbiters(selfID: id, settleTime: .seconds(Self.settleSeconds), at: .seconds(now))
        return Node(arbiters: arbiters, lag: draw(4), live: [id])
    }

    mutating func join() {
        let id = PeerID(rawValue: random.next())
        ids.append(id)
        nodes[id] = boot(id)
        changes.append((now, id, 1, false))
    }

    mutating func restart(_ id: PeerID) {
        guard let old = nodes[id] else { return }
        var node = boot(id)
        (node.boot, node.version, node.digests) = (old.boot + 1, old.version, old.digests)
        node.absentUntil = old.absentUntil
        nodes[id] = node
        changes.append((now, id, node.boot, true))
        if old.state != nil { publish(id, idle: node.version) }
    }

    mutating func declareDead(_ id: PeerID) {
        nodes[id]?.isRunning = false
        nodes[id]?.absentUntil = .max
        changes.append((now, id, nil, false))
    }

    mutating func thaw(_ id: PeerID) {
        nodes[id]?.isRunning = true
        nodes[id]?.staleUntil = now + 3
        guard let node = nodes[id], node.absentUntil == .max else { return }
        nodes[id]?.absentUntil = now + Self.settleSeconds
        changes.append((now, id, node.boot, true))
    }

    mutating func advance(by seconds: Int) {
        for _ in 0..<seconds {
            now += 1
            for id in running {
                guard var node = nodes[id], node.staleUntil <= now else { continue }
                node.mapTime = now - node.lag - 1
                for change in changes[node.changesSeen...].prefix(while: { [now] in $0.time <= now - node.lag }) {
                    node.changesSeen += 1
                    guard change.node != id else { continue }
                    node.arbiters.update(
                        change.node, boot: change.boot, isReturn: change.isReturn, at: .seconds(now))
                    if change.boot == nil {
                        node.live.remove(change.node)
                        node.register.remove(change.node)
                    } else {
                        node.live.insert(change.node)
                    }
                }
                nodes[id] = node
            }
        }
    }

    private mutating func publish(_ id: PeerID, idle: MountVersion?) {
        lastNumber += 1
        let state = HolderState(number: lastNumber, idle: idle)
        nodes[id]?.state = state
        nodes[id]?.digests.append((now, [HolderState.holderKey(of: Self.key)] + state.idleKeys))
    }

    /// Runs a step, and checks that it finds the writes of the members that its node knows, or gets a warning.
    mutating func step(at id: PeerID) {
        guard let node = nodes[id] else { return }
        if node.state == nil || node.state?.idle != nil { publish(id, idle: nil) }
        guard let search = search(from: id) else { return }
        for (writer, writes) in finished where node.live.contains(writer) && !search.missing.contains(writer) {
            guard let absentUntil = nodes[writer]?.absentUntil, absentUntil <= now else { continue }
            if !search.found.covers(writes) { violations.append("at \(now) s, \(id) misses the writes of \(writer)") }
        }
        var version = search.found
        version.vector.add(version.vector.nextStamp(writer: id.rawValue, unixMilliseconds: UInt64(now)))
        nodes[id]?.version = version
        finished[id] = version
    }

    mutating func becomeIdle(_ id: PeerID) {
        guard let node = nodes[id], node.state != nil, node.state?.idle == nil else { return }
        publish(id, idle: node.version)
        _ = search(from: id)
    }

    /// Answers come in any order.
    private mutating func search(from id: PeerID) -> MountSearch? {
        guard let node = nodes[id] else { return nil }
        let choice = node.arbiters.choose(for: ClusterMounts.name(of: Self.key), among: node.live, at: .seconds(now))
        var (search, pending) = (MountSearch(selfID: id, live: node.live, arbiters: choice), [PeerID]())
        search.stopWaitingForReturned()
        (calls, hasWaited) = (0, false)
        while !search.isComplete {
            let next = search.next()
            pending += next
            calls += next.count { $0 != id }
            guard !pending.isEmpty else {
                violations.append("at \(now) s, the search of \(id) neither ends nor asks")
                return nil
            }
            let responsive = pending.filter { nodes[$0]?.isRunning == true }
            let peer = pick(responsive.isEmpty ? pending : responsive)
            pending.removeAll { $0 == peer }
            guard let other = nodes[peer], other.isRunning else {
                hasWaited = true
                search.callFailed(peer)
                continue
            }
            if let state = node.state, peer != id, search.asksAll || choice.all.contains(peer) {
                nodes[peer]?.register.store(state, of: id, for: Self.key)
            }
            search.receive(other.version, choice.settled.contains(peer) ? listing(at: peer) : nil, from: peer)
        }
        for peer in pending where !losesCalls && peer != id && choice.all.contains(peer) {
            if let state = node.state { nodes[peer]?.register.store(state, of: id, for: Self.key) }
        }
        allCalls += calls
        if !search.asksAll { searchesWithQuorum += 1 }
        return search
    }

    private func listing(at id: PeerID) -> MountListing? {
        guard let node = nodes[id], node.arbiters.isSettled(id, at: .seconds(now)) else { return nil }
        let peers = node.arbiters.members.filter { $0 != id }
        return MountListing(of: Self.key, registered: node.register[Self.key], peers: peers) { peer, wanted in
            guard node.live.contains(peer) else { return nil }
            return nodes[peer]?.digests.last { $0.time <= node.mapTime }?.keys.contains(wanted) ?? false
        }
    }

    /// Runs steps at random nodes, some of which become idle.
    mutating func work(seconds: Int) {
        for _ in 0..<seconds {
            let ready = running.filter { nodes[$0].map { $0.staleUntil <= now && $0.mapTime >= 0 } == true }
            for _ in 0..<(ready.isEmpty ? 0 : 2) {
                let id = pick(ready)
                if draw(3) == 0 { becomeIdle(id) } else { step(at: id) }
            }
            advance(by: 1)
        }
    }
}
