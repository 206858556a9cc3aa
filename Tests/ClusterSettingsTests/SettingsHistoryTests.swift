import ClusterModel
import OCI
import SeedFixtures
import Testing

@testable import ClusterSettings

/// Nodes that apply settings and exchange single versions, so that every order and gap occurs.
private struct SimulatedNodes {
    struct Node {
        var memory: [Digest: SettingsVersion] = [:]
        var disk: [[UInt8]] = []
        var isUp = true
        var side = 0
        var skew: Int64 = 0

        var history: SettingsHistory { SettingsHistory(memory.values) }

        mutating func add(_ version: SettingsVersion) {
            let before = history.current
            memory[version.key] = version
            for dropped in history.surplus { memory[dropped.key] = nil }
            #expect(before.flatMap { old in history.current.map(old.outranks) } != true, "a node went back")
        }

        mutating func store() { disk = memory.values.map(\.encoded) }
    }

    var nodes: [Node]
    var random: SplitMix64
    /// The versions whose command has returned, which it does after the write to the disk.
    var applied: [SettingsVersion] = []

    init(seed: UInt64) {
        nodes = Array(repeating: Node(), count: 2 + Int(seed % 5))
        random = SplitMix64(seed: seed)
    }

    mutating func below(_ count: Int) -> Int { Int(random.next() % UInt64(count)) }

    mutating func step(appliesOneIn: Int) throws {
        let (index, other) = (below(nodes.count), below(nodes.count))
        guard nodes[index].isUp else {
            if below(4) == 0 { try start(index) }
            return
        }
        if below(appliesOneIn) == 0 { return try apply(at: index) }
        switch below(12) {
        case 0: nodes[index].isUp = false
        case 1: nodes[index].side = below(2)
        case 2: nodes[index].skew = Int64(below(200_000)) - 100_000
        case 3, 4: nodes[index].store()
        default:
            let offered = nodes[other].history.versions
            guard nodes[other].isUp, nodes[other].side == nodes[index].side, !offered.isEmpty else { return }
            nodes[index].add(try SettingsVersion(decoding: offered[below(offered.count)].encoded))
        }
    }

    mutating func apply(at index: Int) throws {
        let history = nodes[index].history
        let version = try #require(
            history.version(
                after: history.current?.key, text: "# \(applied.count)", author: "n\(index)", time: nodes[index].skew))
        nodes[index].add(version)
        nodes[index].store()
        applied.append(version)
        #expect(nodes[index].history.current == version)
    }

    mutating func start(_ index: Int) throws {
        let stored = try nodes[index].disk.map(SettingsVersion.init(decoding:))
        nodes[index].memory = Dictionary(uniqueKeysWithValues: stored.map { ($0.key, $0) })
        nodes[index].isUp = true
    }

    mutating func heal() throws {
        for index in nodes.indices where !nodes[index].isUp { try start(index) }
        for index in nodes.indices {
            for version in nodes.flatMap(\.history.versions) { nodes[index].add(version) }
        }
    }
}

@Suite struct SettingsHistoryTests {
    @Test(arguments: withCommitSeeds(0..<60))
    func `under partitions, kills and concurrent changes, one version wins everywhere and the losers are reported`(
        seed: UInt64
    ) throws {
        var cluster = SimulatedNodes(seed: seed)
        try cluster.apply(at: 0)
        for _ in 0..<300 { try cluster.step(appliesOneIn: seed % 2 == 0 ? 25 : 5) }
        try cluster.heal()

        let ranked = cluster.applied.sorted { $0.outranks($1) }
        for node in cluster.nodes {
            #expect(node.history.versions == Array(ranked.prefix(SettingsHistory.versionsMax)))
        }
        let ancestors = Array(sequence(first: ranked[0]) { version in ranked.first { $0.key == version.parent } })
        let history = cluster.nodes[0].history
        let oldestKept = try #require(ancestors.last(where: history.versions.contains)).number
        let losers = history.versions.filter { !ancestors.contains($0) && $0.number >= oldestKept }
        #expect(history.lost == losers)
        let seen = Set(ancestors.flatMap(\.acknowledged))
        #expect(history.unacknowledged == losers.filter { !seen.contains($0.key) })

        try cluster.apply(at: 0)
        try cluster.heal()
        for node in cluster.nodes { #expect(node.history.unacknowledged.isEmpty) }
    }

    private static func next(_ versions: [SettingsVersion], _ text: String, time: Int64 = 0) throws -> SettingsVersion {
        let history = SettingsHistory(versions)
        return try #require(history.version(after: history.current?.key, text: text, author: "admin", time: time))
    }

    @Test func `the side with more changes wins, whatever the clocks say`() throws {
        let first = try Self.next([], "a")
        let late = try Self.next([first], "late", time: 2_000_000_000)
        let early = try Self.next([first], "early")
        let earlier = try Self.next([first, early], "earlier", time: -5)
        let history = SettingsHistory([first, late, early, earlier])
        #expect(history.current == earlier)
        #expect(history.unacknowledged == [late])
    }

    @Test func `a change of a version that is no longer current is refused`() throws {
        let first = try Self.next([], "a")
        let history = SettingsHistory([first, try Self.next([first], "b")])
        #expect(history.version(after: first.key, text: "c", author: "admin", time: 0) == nil)
        #expect(history.version(after: nil, text: "c", author: "admin", time: 0) == nil)
    }

    @Test func `an ancestor behind a gap is not taken for a loser`() throws {
        let first = try Self.next([], "a")
        let third = try Self.next([try Self.next([first], "b")], "c")
        #expect(SettingsHistory([first, third]).lost.isEmpty)
    }

    @Test func `a version keeps its bytes, and no part of them is a version`() throws {
        let version = try Self.next([], "é\n", time: 258)
        #expect(
            version.encoded == [1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 5] + "admin".utf8 + [
                0, 0, 0, 0, 0, 0, 1, 2, 3, 0xC3, 0xA9, 10,
            ])
        #expect(try SettingsVersion(decoding: version.encoded) == version)
        for count in version.encoded.indices {
            #expect(throws: CodecError.self) { try SettingsVersion(decoding: Array(version.encoded.prefix(count))) }
        }
    }
}
