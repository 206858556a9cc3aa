import CacheMap
import ClusterModel
import OCI
import Testing

@Suite struct InvalidationTableTests {
    private static func key(_ number: Int) -> CacheKey { CacheKey(Digest.of(Array("key \(number)".utf8))) }

    private static func entry(_ number: Int, _ generation: Int64) -> Invalidation {
        Invalidation(key: key(number), generation: generation, reason: .revoked)
    }

    private static func lineage(_ runs: (key: Int, generation: Int64, id: Int64)...) -> Lineage {
        Lineage(runs.map { Lineage.Run(key: key($0.key), generation: $0.generation, id: $0.id) })
    }

    @Test func `an invalidation applies to results derived from older generations only`() {
        var table = InvalidationTable()
        _ = table.merge([Self.entry(1, 50)])
        #expect(!table.isValid(Self.lineage((1, 49, 7), (2, 90, 8))))
        #expect(table.isValid(Self.lineage((1, 50, 7), (2, 0, 8))))
    }

    @Test func `lineages agree unless they name two runs of one key`() {
        let lineage = Self.lineage((1, 0, 7), (2, 0, 8), (3, 0, 9))
        #expect(lineage.agrees(with: Self.lineage((2, 0, 8), (4, 0, 1))))
        #expect(!lineage.agrees(with: Self.lineage((2, 0, 5), (4, 0, 1))))
    }

    @Test func `a lineage survives encoding, and a truncated one is refused`() throws {
        let lineage = Self.lineage((1, 5, 7), (2, .max, -8))
        #expect(try Lineage(decoding: lineage.encoded) == lineage)
        for count in 1..<lineage.encoded.count where count != 48 {
            #expect(throws: CodecError.self) { try Lineage(decoding: Array(lineage.encoded.prefix(count))) }
        }
    }

    @Test func `a node whose clock is behind still creates the newest generation`() {
        var table = InvalidationTable()
        _ = table.merge([Self.entry(1, 1_000_000)])
        #expect(table.nextGeneration(now: 5, jitter: 0) == 1_000_001)
        #expect(table.nextGeneration(now: 2_000_000, jitter: 9) == 2_000_000)
    }

    @Test func `every node keeps the same one of two invalidations with one generation`() throws {
        let revocation = Self.entry(1, 5)
        let refreshes = [1, 2].map {
            Invalidation(key: Self.key(1), generation: 5, reason: .replaced(by: PeerID(rawValue: $0)))
        }
        for (versions, winner) in [(refreshes, refreshes[1]), (refreshes + [revocation], revocation)] {
            for order in [versions, versions.reversed()] {
                var table = InvalidationTable()
                _ = table.merge(try order.map { try Invalidation(decoding: $0.encoded) })
                #expect(table[Self.key(1)] == winner)
            }
        }
    }

    private static func entries(_ numbers: ClosedRange<Int>, in path: String) throws -> [Invalidation] {
        let scope = try #require(CacheScope(path))
        return numbers.map {
            Invalidation(key: key($0).scoped(scope), generation: Int64($0), reason: .revoked, scope: scope)
        }
    }

    private static func compact(_ table: inout InvalidationTable) {
        while !table.merge(table.neededHorizons).isEmpty {}
        table.remove(table.superseded)
    }

    @Test func `a scope that floods the table costs its ancestors and other teams nothing`() throws {
        let others = try [(1...2, ""), (3...4, "bank"), (5...6, "shop")].flatMap { try Self.entries($0, in: $1) }
        // Narrowing the scope gains nothing.
        let flood = try (7...200).flatMap { try Self.entries($0...$0, in: "shop/pr/\($0 % 50)") }
        var table = InvalidationTable(capacity: 64)
        _ = table.merge(others + flood)
        Self.compact(&table)
        #expect(others.allSatisfy { table[$0.key] == $0 })
        #expect(others.allSatisfy { table.isValid(Self.lineage((999, 0, 7)), in: $0.scope) })
        #expect(table.entries.count <= others.count + 8 + 4)
        // A peer sends the dropped entries again.
        #expect(table.merge(flood).isEmpty)
    }

    @Test func `cluster-local entries expire by age and number, and never invalidate other steps`() throws {
        var flood = try Self.entries(1...500, in: "shop/main")
        var others = try Self.entries(1...2, in: "bank")
        for index in flood.indices { flood[index].isClusterLocal = true }
        others[0].isClusterLocal = true
        var table = InvalidationTable(capacity: 1_024)
        _ = table.merge(flood + others)
        for (now, left) in [(600, flood.suffix(12) + others), (600 + InvalidationTable.localLifetime, [others[1]])] {
            #expect(table.neededHorizons.isEmpty)
            _ = table.merge(table.neededExpiries(at: now))
            table.remove(table.superseded)
            #expect(
                (flood + others).filter { table[$0.key] != nil } == Array(left) && table.entries.count == left.count + 1
            )
            #expect(table.merge(flood + others).isEmpty)
            #expect(table.isValid(Self.lineage((999, 0, 7)), in: flood[0].scope))
        }
    }

    @Test func `only the first refreshed step of a chain needs a lasting entry`() {
        var (table, first) = (InvalidationTable(), Self.entry(1, 50))
        let chain = Self.lineage((1, 50, 7), (2, 50, 8))
        first.isClusterLocal = true
        _ = table.merge([first])
        #expect(table.needsLastingEntry(for: Self.key(2), chain, in: .root) == nil)
        _ = table.merge([Self.entry(1, 50)])
        #expect(table.needsLastingEntry(for: Self.key(2), chain, in: .root) == false)
        #expect(table.needsLastingEntry(for: Self.key(2), Self.lineage((1, 50, 7), (2, 60, 8)), in: .root) == nil)
        _ = table.merge([Self.entry(2, 40)])
        #expect(table.needsLastingEntry(for: Self.key(2), chain, in: .root) == true)
    }

    @Test func `a horizon spares runs that began after it, and markers`() {
        var table = InvalidationTable()
        _ = table.merge([.horizon(100, of: .root)])
        let later = 100 + InvalidationTable.horizonMargin
        #expect(!table.isValid(Self.lineage((1, 99, later - 1))))
        #expect(table.isValid(Self.lineage((1, 0, later), (2, 100, 7), (3, 0, Lineage.Run.deterministic))))
        #expect(table.newest(of: Self.key(1), in: .root)?.generation == 100)
    }

    @Test(arguments: 1...20 as ClosedRange<UInt64>)
    func `full replicas keep every replaced run invalid, and converge`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        var replicas = [InvalidationTable(capacity: 64), InvalidationTable(capacity: 64)]
        var published: [(number: Int, scope: CacheScope)] = []
        for number in 1...400 {
            let names = (0..<Int.random(in: 0...3, using: &random)).map { _ in "s\(random.next() % 4)" }
            let entries = try Self.entries(number...number, in: names.joined(separator: "/"))
            published.append((number, entries[0].scope))
            _ = replicas[number % 2].merge(entries)
            if random.next() % 10 == 0 { Self.compact(&replicas[number % 2]) }
        }
        for step in 0..<4 {
            let sent = replicas[step % 2].entries.values.sorted { $0.key < $1.key }
            _ = replicas[1 - step % 2].merge(sent)
            Self.compact(&replicas[1 - step % 2])
        }
        #expect(replicas[0].entries == replicas[1].entries)
        #expect(replicas[0].entries.count <= 64 + 4)
        for (number, scope) in published {
            let reader = try #require(CacheScope((scope.components + ["child"]).joined(separator: "/")))
            let replaced = Self.lineage((number, Int64(number - 1), 7))
            #expect(!replicas[0].isValid(replaced, in: scope))
            #expect(!replicas[0].isValid(replaced, in: reader))
        }
    }
}
