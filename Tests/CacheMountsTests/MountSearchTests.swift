import CacheMap
import ClusterModel
import OCI
import Testing

@testable import BuildSimulation
@testable import CacheMounts
@testable import Transfer

/// The cores that find the holders of a cache mount, in a cluster whose member lists and cache maps lag.
@Suite struct MountSearchTests {
    private static let key = MountCluster.key

    @Test(arguments: UInt64(0)..<24)
    func `a step finds all finished writes while members join, die, restart and freeze`(seed: UInt64) {
        var cluster = MountCluster(seed: seed, size: 9, losesCalls: true)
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
        #expect(cluster.violations == [])
    }

    @Test(arguments: [10, 100])
    func `a search asks a few nodes, and waits for no silent one whose writes others have`(size: Int) {
        var start = MountCluster(seed: 1, size: size, losesCalls: false)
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
            #expect(!cluster.hasWaited && cluster.violations.isEmpty)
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
