import CacheMap
import ClusterModel
import OCI
import Testing

@Suite struct InvalidationTableTests {
    private static func key(_ number: Int) -> CacheKey { CacheKey(Digest.of(Array("key \(number)".utf8))) }

    private static func entry(_ number: Int, _ generation: Int64) -> Invalidation {
        Invalidation(key: key(number), generation: generation, holder: nil)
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

    @Test(arguments: UInt64(0)..<20)
    func `replicas that lost broadcasts converge by anti-entropy`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        var replicas = [InvalidationTable](repeating: InvalidationTable(), count: 5)
        var all = InvalidationTable()
        for _ in 0..<300 {
            let entry = Self.entry(Int(random.next() % 100), Int64(1 + random.next() % 1_000))
            _ = all.merge([entry])
            for _ in 0..<2 { _ = replicas[Int(random.next() % 5)].merge([entry]) }
        }
        for step in 0..<10 {
            let (sender, receiver) = (replicas[step % 5], (step + 1) % 5)
            let buckets = replicas[receiver].buckets(differingFrom: sender.checksums)
            _ = replicas[receiver].merge(sender.entries(in: Set(buckets)))
        }
        let buckets = Set(0..<InvalidationTable.bucketCount)
        #expect(replicas.allSatisfy { $0.entries(in: buckets) == all.entries(in: buckets) })
        #expect(replicas.allSatisfy { $0.buckets(differingFrom: all.checksums).isEmpty })
    }

    @Test func `a scope that floods the table displaces only its own entries`() throws {
        func entries(_ numbers: ClosedRange<Int>, in path: String) throws -> [Invalidation] {
            let scope = try #require(CacheScope(path))
            return numbers.map { Invalidation(key: Self.key($0), generation: Int64($0), holder: nil, scope: scope) }
        }
        let others = try entries(1...2, in: "") + entries(3...4, in: "bank") + entries(5...6, in: "shop")
        // Narrowing the scope gains nothing.
        let flood = try (7...200).flatMap { try entries($0...$0, in: "shop/pr/\($0 % 10)") }
        var (table, kept) = (InvalidationTable(capacity: 64), InvalidationTable())
        _ = kept.merge(others + flood.suffix(6))
        // In the second round, a peer sends the dropped entries again.
        for _ in 0..<2 {
            _ = table.merge(others + flood)
            table.remove(table.excess)
            #expect(table.checksums == kept.checksums)
            #expect(table.horizonForCapacity == 0)
        }
    }

    @Test func `many child scopes cannot displace the entries of their parent`() throws {
        var table = InvalidationTable(capacity: 64)
        for number in 1...40 {
            var entry = Self.entry(.init(number), Int64(number))
            entry.scope = try #require(CacheScope(number <= 4 ? "shop" : "shop/pr-\(number)"))
            _ = table.merge([entry])
        }
        #expect(table.excess.count == 24 && table.excess.allSatisfy { $0.scope.path != "shop" })
    }

    @Test func `a full table drops its oldest entries and does not accept them again`() {
        var (table, kept) = (InvalidationTable(capacity: 8), InvalidationTable())
        _ = table.merge((1...9).map { Self.entry($0, Int64($0)) })
        _ = kept.merge((4...9).map { Self.entry($0, Int64($0)) })
        table.compact(to: table.horizonForCapacity)
        #expect(table.horizon == 3)
        #expect(table.checksums == kept.checksums)
        #expect(table.merge([Self.entry(2, 2)]).isEmpty)
    }
}
