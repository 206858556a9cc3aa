import CacheMap
import ClusterModel
import Interfaces
import OCI
import SeedFixtures
import Testing

@testable import GarbageCollection

/// Simulates nodes with the same layers and too little disk space, from a seed.
///
/// Their digests of each other are stale and sometimes wrong. A garbage collection run takes time between its stages,
/// and other runs start meanwhile.
private struct SimulatedReplicas {
    static let layerBytes: Int64 = 10
    private static let second: Int64 = 1_000_000_000
    private static let layers = (0..<24).map { Digest.of([UInt8($0)]) }

    /// The next stage of a garbage collection run.
    private enum Stage {
        case idle
        case searching(EvictionPlanner, requested: [CacheUsage], leasedUntil: MonotonicInstant)
        case removing([CacheUsage], condemned: [Digest], leasedUntil: MonotonicInstant)
    }

    private struct Disk {
        var layers: Set<Digest> = []
        /// The layers that other nodes believe it has.
        var announced: Set<Digest> = []
        var leases = LeaseTable()
        var stage = Stage.idle
    }

    private var disks: [PeerID: Disk] = [:]
    private let nodes: [PeerID]
    private var random: SplitMix64
    private var now = MonotonicInstant.zero
    /// The violated invariants.
    private(set) var violations: [String] = []
    private(set) var removed = 0
    /// The number of evictions that relied on another replica.
    private(set) var spared = 0

    init(seed: UInt64) {
        random = SplitMix64(seed: seed)
        nodes = (1...4).map { PeerID(rawValue: $0 &* 7_919 ^ seed) }
        for node in nodes { disks[node] = Disk() }
    }

    mutating func run(steps: Int) throws {
        for _ in 0..<steps {
            now = now + .milliseconds(Int64.random(in: 1...2_000, using: &random))
            guard let node = nodes.randomElement(using: &random), var disk = disks[node] else { return }
            switch Int.random(in: 0..<8, using: &random) {
            case 0: disk.announced = disk.layers
            case 1...2:
                if let layer = Self.layers.randomElement(using: &random) { disk.layers.insert(layer) }
            default: try advance(&disk, of: node)
            }
            disks[node] = disk
        }
    }

    private mutating func advance(_ disk: inout Disk, of node: PeerID) throws {
        switch disk.stage {
        case .idle:
            disk.stage = .searching(search(for: disk, of: node), requested: [], leasedUntil: now + LeaseTable.ttl)
        case .searching(var search, let requested, let leasedUntil):
            if !requested.isEmpty { search.confirmed(requested, leased: promises(of: requested)) }
            switch try search.next() {
            case .confirm(let things): disk.stage = .searching(search, requested: things, leasedUntil: leasedUntil)
            case .done(let plan, _):
                let condemned = disk.leases.beginEviction(plan.removals.compactMap { Digest(hex: $0.id) }, at: now)
                disk.stage = .removing(plan.removals, condemned: condemned, leasedUntil: leasedUntil)
            }
        case .removing(let things, let condemned, let leasedUntil):
            for thing in things where !thing.isElsewhere || now < leasedUntil {
                guard let layer = Digest(hex: thing.id), condemned.contains(layer) else { continue }
                disk.layers.remove(layer)
                removed += 1
                guard thing.isElsewhere else { continue }
                spared += 1
                let isLost = !disks.contains { $0.key != node && $0.value.layers.contains(layer) }
                if isLost { violations.append("\(node) removed the last copy of \(layer) for the sake of another one") }
            }
            disk.leases.finish(condemned)
            disk.stage = .idle
        }
    }

    private mutating func search(for disk: Disk, of node: PeerID) -> EvictionPlanner {
        let records = disk.layers.sorted { $0.hex < $1.hex }.map { layer in
            var usage = CacheUsage(id: layer.hex, kind: "regular", size: Self.layerBytes, created: 0)
            usage.lastUsed = Int64.random(in: 0...1_000, using: &random) * Self.second
            let holders = nodes.filter { peer in
                let isSaid = disks[peer]?.announced.contains(layer) ?? false
                return peer != node && (isSaid || Int.random(in: 0..<10, using: &random) == 0)
            }
            usage.keepers = ReplicaRanking.keepers(of: layer, among: Set(holders), before: node)
            return usage
        }
        var limits = DiskLimits()
        limits.maximum = .bytes(6 * Self.layerBytes)
        let report = DiskUsageReport(records: records, freeBytes: 1_000_000, diskBytes: 2_000_000)
        return EvictionPlanner(report, limits, for: 0, isUrgent: false, now: 2_000 * Self.second)
    }

    private mutating func promises(of things: [CacheUsage]) -> Set<String> {
        var kept: Set<String> = []
        for thing in things {
            guard let layer = Digest(hex: thing.id) else { continue }
            for peer in thing.keepers where disks[peer]?.layers.contains(layer) == true {
                if disks[peer]?.leases.grant([layer], at: now) == true { kept.insert(thing.id) }
            }
        }
        return kept
    }
}

struct ReplicaEvictionSimulationTests {
    @Test(arguments: withCommitSeeds(0..<10))
    func `no node evicts the last replica because of a stale digest`(seed: UInt64) throws {
        var cluster = SimulatedReplicas(seed: seed)
        try cluster.run(steps: 1_000)
        #expect(cluster.violations == [])
        #expect(cluster.spared > 0 && cluster.removed > cluster.spared)
    }

    @Test func `all holders of a layer except the highest-ranked rely on another replica`() {
        let nodes = (1...6).map { PeerID(rawValue: $0) }
        for number in UInt8(0)..<50 {
            let layer = Digest.of([number])
            let alone = nodes.filter { own in
                ReplicaRanking.keepers(
                    of: layer, among: Set(nodes.filter { $0 != own }), before: own
                ).isEmpty
            }
            #expect(alone.count == 1 && alone.first == RendezvousHash.owner(of: layer, among: nodes))
        }
    }
}
