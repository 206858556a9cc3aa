import CacheMap
import ClusterModel
import OCI
import Testing

@testable import CacheMounts
@testable import Transfer

/// The cores that find the holders of a cache mount, in a cluster whose member lists and cache maps lag.
@Suite struct MountSearchTests {
    private static let key = "mount"

    /// Nodes that use one mount, in steps of a second; a search takes no time.
    private struct Simulation {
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
            var version = MountVersion()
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
            nodes[id]?.digests.append((now, [HolderState.holderKey(of: key)] + state.idleKeys))
        }

        /// Runs a step, and checks that it finds the writes of the members that its node knows, or gets a warning.
        mutating func step(at id: PeerID) {
            guard let node = nodes[id] else { return }
            if node.state == nil || node.state?.idle != nil { publish(id, idle: nil) }
            guard let search = search(from: id) else { return }
            for (writer, writes) in finished where node.live.contains(writer) && !search.missing.contains(writer) {
                guard let absentUntil = nodes[writer]?.absentUntil, absentUntil <= now else { continue }
                #expect(search.found.covers(writes), "at \(now) s, \(id) misses the writes of \(writer)")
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
            let choice = node.arbiters.choose(for: ClusterMounts.name(of: key), among: node.live, at: .seconds(now))
            var (search, pending) = (MountSearch(selfID: id, live: node.live, arbiters: choice), [PeerID]())
            search.stopWaitingForReturned()
            (calls, hasWaited) = (0, false)
            while !search.isComplete {
                let next = search.next()
                pending += next
                calls += next.count { $0 != id }
                guard !pending.isEmpty else {
                    Issue.record("at \(now) s, the search of \(id) neither ends nor asks")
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
                    nodes[peer]?.register.store(state, of: id, for: key)
                }
                search.receive(other.version, choice.settled.contains(peer) ? listing(at: peer) : nil, from: peer)
            }
            for peer in pending where !losesCalls && peer != id && choice.all.contains(peer) {
                if let state = node.state { nodes[peer]?.register.store(state, of: id, for: key) }
            }
            if !search.asksAll { searchesWithQuorum += 1 }
            return search
        }

        private func listing(at id: PeerID) -> MountListing? {
            guard let node = nodes[id], node.arbiters.isSettled(id, at: .seconds(now)) else { return nil }
            let peers = node.arbiters.members.filter { $0 != id }
            return MountListing(of: key, registered: node.register[key], peers: peers) { peer, wanted in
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

    @Test(arguments: UInt64(0)..<24)
    func `a step finds all finished writes while members join, die, restart and freeze`(seed: UInt64) {
        var cluster = Simulation(seed: seed, size: 9, losesCalls: true)
        cluster.work(seconds: 3)
        #expect(cluster.searchesWithQuorum > 0)
        for _ in 0..<12 {
            let running = cluster.running
            switch cluster.draw(5) {
            case 0:
                for _ in 0..<(running.count < 16 ? running.count : 1) { cluster.join() }
            case 1:
                let lost = running.shuffled(using: &cluster.random).prefix(running.count / 3)
                for id in lost { cluster.nodes[id]?.isRunning = false }
                cluster.work(seconds: cluster.draw(3))
                for id in lost { cluster.declareDead(id) }
            case 2:
                for _ in 0...cluster.draw(3) { cluster.restart(cluster.pick(running)) }
            case 3:
                let frozen = cluster.pick(running)
                cluster.nodes[frozen]?.isRunning = false
                cluster.work(seconds: cluster.draw(8))
                if cluster.draw(2) == 0 { cluster.declareDead(frozen) }
                cluster.work(seconds: cluster.draw(8))
                cluster.thaw(frozen)
                cluster.work(seconds: 4)
            default: cluster.join()
            }
            cluster.work(seconds: cluster.draw(14))
        }
    }

    @Test(arguments: [10, 100])
    func `a search asks a few nodes, and waits for no silent one whose writes others have`(size: Int) {
        var start = Simulation(seed: 1, size: size, losesCalls: false)
        let all = start.running
        // Two nodes have the newest write, as after a warm replica is made.
        for id in all.prefix(8) { start.step(at: id) }
        let newest = start.nodes[all[7]]?.version ?? MountVersion()
        start.nodes[all[6]]?.version = newest
        for id in all.prefix(8) { start.becomeIdle(id) }
        start.advance(by: 5)
        let arbiters = RendezvousHash.ranked(all, for: ClusterMounts.name(of: Self.key)).prefix(3)
        for silent in Array(all.prefix(9)) + arbiters where silent != all[9] {
            var cluster = start
            cluster.nodes[silent]?.isRunning = false
            cluster.step(at: all[9])
            #expect(!cluster.hasWaited)
            #expect(cluster.calls <= 3 + 8)
            #expect(cluster.finished[all[9]]?.covers(newest) == true)
        }
    }

    @Test func `a holder is idle only while the cache map confirms its newest registered state`() {
        let (holder, unknown, other) = (PeerID(rawValue: 1), PeerID(rawValue: 2), PeerID(rawValue: 3))
        var (register, version) = (MountRegister(), MountVersion())
        version.vector.add(version.vector.nextStamp(writer: 1, unixMilliseconds: 1))
        let (idle, holderKey) = (HolderState(number: 5, idle: version), HolderState.holderKey(of: Self.key))
        func listing(_ keys: [CacheKey]) -> MountListing {
            MountListing(of: Self.key, registered: register[Self.key], peers: [holder, unknown, other]) {
                $0 == unknown ? nil : $0 == holder && keys.contains($1)
            }
        }
        let active = MountListing(active: [holder, unknown])
        #expect(listing([holderKey]) == active)
        #expect(listing(HolderState.overflowKeys) == active && listing([]).active == [unknown])
        register.store(idle, of: holder, for: Self.key)
        #expect(listing([]) == active)
        #expect(listing([holderKey, idle.idleKeys[0]]) == active)
        #expect(
            listing([holderKey] + idle.idleKeys) == MountListing(active: [unknown], idle: [holder], version: version))
        // A late message must not undo the next activation.
        register.store(HolderState(number: 6, idle: nil), of: holder, for: Self.key)
        register.store(idle, of: holder, for: Self.key)
        #expect(listing([holderKey] + idle.idleKeys) == active)
        register.store(HolderState(number: 7, idle: MountVersion()), of: holder, for: Self.key)
        #expect(listing([]) == MountListing(active: [unknown]))
    }

    @Test func `a full register keeps the mounts that were registered last`() {
        var register = MountRegister()
        for number in 0...MountRegister.mountsMax {
            register.store(HolderState(number: 1, idle: nil), of: PeerID(rawValue: 1), for: "\(number)")
        }
        #expect(register["0"].isEmpty)
        #expect(register["\(MountRegister.mountsMax)"].count == 1)
    }
}
