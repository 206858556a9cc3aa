import CacheMap
import ClusterModel
import OCI
import Testing

@Suite struct ResultRevocationTests {
    private static let second: Int64 = 1_000_000_000
    private static let generation = 1_000 * second

    /// The lineage of a step that ends at Unix second `time`.
    private static func step(
        by build: String, client: String, in scope: String, at time: Int64, after revocation: Int64 = 0,
        on base: Lineage = Lineage()
    ) throws -> Lineage {
        var identity = BuildIdentity(id: BuildID(build))
        identity.client = client
        identity.scope = try #require(CacheScope(scope))
        var lineage = base
        let key = CacheKey(Digest.of(Array(build.utf8)))
        lineage[key] = Lineage.Run(key: key, id: time * second)
        lineage.markOrigin(identity, at: time * second, after: revocation)
        return lineage
    }

    private static func table(_ change: (inout ResultSelection) -> Void) -> InvalidationTable {
        var (selection, table) = (ResultSelection(), InvalidationTable())
        change(&selection)
        table.revocations.merge([ResultRevocation(selection, generation: generation)])
        return table
    }

    @Test(arguments: [Lineage.originsMax, Lineage.originsMax + 1])
    func `a saved image's origins are bounded, and never escape a revocation`(count: Int) throws {
        var lineage = Lineage()
        for number in 0..<count {
            lineage = try Self.step(by: "b\(number)", client: "ci", in: "shop", at: 100, on: lineage)
        }
        let (origins, bank) = (lineage.origins, try #require(CacheScope("bank")))
        #expect(
            origins.encoded.count / Lineage.entryBytes == (count > Lineage.originsMax ? 2 : count + 1)
                && origins.origins == origins)
        #expect(!Self.table { $0.producer = .build("b7") }.isValid(origins))
        #expect(Self.table { $0.producer = .build("other") }.isValid(origins) == (count <= Lineage.originsMax))
        #expect(Self.table { $0.scope = bank }.isValid(origins))
    }

    @Test func `a revocation covers the selected results and those derived from them`() throws {
        let main = try Self.step(by: "m", client: "ci", in: "shop/main", at: 100)
        let pull = try Self.step(by: "p", client: "guest", in: "shop/main/pr-7", at: 200, on: main)
        let other = try Self.step(by: "o", client: "ci", in: "bank", at: 300)
        let unmarked = Lineage([Lineage.Run(key: CacheKey(Digest.of([1])), id: 150 * Self.second)])
        let (shop, seven) = (try #require(CacheScope("shop")), try #require(CacheScope("shop/main/pr-7")))
        func revoked(_ change: (inout ResultSelection) -> Void) -> [Bool] {
            let table = Self.table(change)
            return [main, pull, other, unmarked].map { !table.isValid($0) }
        }
        #expect(revoked { $0.producer = .build("m") } == [true, true, false, false])
        #expect(revoked { $0.producer = .build("p") } == [false, true, false, false])
        #expect(revoked { $0.producer = .build("ci") } == [false, false, false, false])
        #expect(revoked { $0.producer = .identity("ci") } == [true, true, true, false])
        #expect(revoked { ($0.producer, $0.since) = (.identity("ci"), 101) } == [false, false, true, false])
        #expect(revoked { $0.scope = shop } == [true, true, false, false])
        #expect(revoked { $0.scope = seven } == [false, true, false, false])
        #expect(revoked { $0.before = 100 } == [false, false, false, false])
        #expect(revoked { $0.before = 151 } == [true, true, false, true])
        #expect(revoked { $0.since = 200 } == [false, true, true, false])
    }

    @Test func `the results of a pull request are selected by its own identity and by its repository's`() throws {
        let results = try ["github:a/b", "github:a/b#pr-7", "github:a/b#pr-70", "github:a/bc#pr-7"].map {
            try Self.step(by: $0, client: $0, in: "shop", at: 100)
        }
        func revoked(_ name: String) -> [Bool] {
            let table = Self.table { $0.producer = .identity(name) }
            return results.map { !table.isValid($0) }
        }
        #expect(revoked("github:a/b#pr-7") == [false, true, false, false])
        #expect(revoked("github:a/b") == [true, true, true, false])
    }

    @Test func `a step that knew the revocation is valid, even with a slow clock`() throws {
        let table = Self.table { $0.producer = .identity("ci") }
        #expect(table.isValid(try Self.step(by: "m", client: "ci", in: "", at: 5, after: table.revocationGeneration)))
        #expect(!table.isValid(try Self.step(by: "m", client: "ci", in: "", at: 5_000)))
    }

    @Test func `a revocation of a scope leaves the cache mounts and remote caches of others alone`() throws {
        let (main, pull) = (try #require(CacheScope("shop/main")), try #require(CacheScope("shop/main/pr-7")))
        let table = Self.table { $0.scope = main }
        let generations = [CacheScope.root, main, pull].map { table.revocationGeneration(in: $0) }
        #expect(generations == [0, Self.generation, Self.generation])
        #expect(table.mayBeRevoked(remoteResultFrom: Self.generation - 1, in: pull))
        #expect(!table.mayBeRevoked(remoteResultFrom: Self.generation, in: pull))
        #expect(!table.mayBeRevoked(remoteResultFrom: 1, in: .root))
    }

    @Test func `a rule survives encoding, and later generations are above its own`() throws {
        var selection = ResultSelection(producer: .identity("ci"))
        (selection.scope, selection.since, selection.before) = (try #require(CacheScope("shop")), 1, 2)
        let rule = ResultRevocation(selection, generation: Self.generation)
        #expect(try ResultRevocation(decoding: rule.encoded) == rule)
        #expect(Self.table { $0 = selection }.nextGeneration(now: 5, jitter: 0) == Self.generation + 1)
    }

    @Test func `a run expires within the last tenth of the TTL, at a time that differs between runs`() throws {
        let ttl = 100 * Self.second
        let expiry = try #require(CacheExpiry(shortestOf: [.zero, .seconds(500), .seconds(100)], started: 10 * ttl))
        func expired(age: Int64) -> Int {
            (Int64(1)...100).count { expiry.hasExpired(runEndedAt: expiry.started - age * Self.second - $0) }
        }
        #expect(expired(age: 89) == 0)
        #expect((20...80).contains(expired(age: 95)))
        #expect(expired(age: 100) == 100)
        #expect(CacheExpiry(shortestOf: [.zero], started: 1) == nil)
    }

    /// The lineage of a step at second 900 whose cache mount the build `bN` of the client `cN` wrote at second N.
    private static func reader(ofWrites count: Int, after revocation: Int64 = 0) throws -> Lineage {
        var writers: ProducerSet = ProducerSet()
        for number in 1...count {
            writers.formUnion(try step(by: "b\(number)", client: "c\(number)", in: "", at: Int64(number)).producers)
        }
        #expect(writers.entries.count <= 2 * ProducerSet.detailMax + 1)
        var lineage: Lineage = try step(by: "reader", client: "honest", in: "", at: 900, after: revocation)
        lineage.add(writers, after: revocation)
        return try Lineage(decoding: lineage.encoded)
    }

    @Test(arguments: [3, 40, 100])
    func `a reader of a cache mount is revoked with each writer, however many there are`(count: Int) throws {
        let reader: Lineage = try Self.reader(ofWrites: count)
        for number in 1...count {
            #expect(!Self.table { $0.producer = .build("b\(number)") }.isValid(reader))
            #expect(!Self.table { $0.producer = .identity("c\(number)") }.isValid(reader))
            let second: UInt32 = UInt32(number)
            #expect(!Self.table { ($0.since, $0.before) = (second, second + 1) }.isValid(reader))
        }
        #expect(Self.table { $0.producer = .build("other") }.isValid(reader) == (count == 3))
        #expect(Self.table { $0.producer = .identity("other") }.isValid(reader) == (count < 100))
        #expect(Self.table { ($0.since, $0.before) = (200, 800) }.isValid(reader))
    }

    @Test func `forgotten writers do not invalidate a step that ran after the revocation`() throws {
        let reader: Lineage = try Self.reader(ofWrites: 100, after: Self.generation)
        #expect(Self.table { $0.producer = .build("other") }.isValid(reader))
    }
}
