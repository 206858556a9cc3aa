import Authorization
import ClusterModel
import ImageCatalog
import Interfaces
import OCI
import Testing

struct SavedImageTableTests {
    private static let nodes = (1...4).map { PeerID(rawValue: $0) }

    /// An image whose blobs have 100 bytes each; the first is its manifest.
    private static func image(
        _ blobs: UInt8..., tag: String? = "1", scope: String = "", created: Int64 = 0, expires: Int64 = 100_000
    ) throws -> SavedImage {
        let blobs = blobs.map { Descriptor(mediaType: MediaType.ociManifest, digest: Digest.of([$0]), size: 100) }
        return SavedImage(
            scope: try #require(CacheScope(scope)), repository: "app", tag: tag, root: blobs[0], blobs: blobs,
            build: "b", isSecret: false, created: created, expires: expires)
    }

    private static func table(_ images: [SavedImage]) -> SavedImageTable {
        var table = SavedImageTable()
        for image in images { table.merge([table.entry(saving: image, by: nodes[0], atMilliseconds: 0)]) }
        return table
    }

    private static func evicting(_ pattern: String = "/") throws -> ScopePolicies {
        var (policies, policy) = (ScopePolicies(), ScopePolicy())
        policy.evictsSavedImages = true
        policies.tables[try #require(ScopePattern(pattern))] = policy
        return policies
    }

    private static func tagged(
        _ table: SavedImageTable, for scope: String = "", _ policies: ScopePolicies = .init(), at now: Int64 = 0
    ) throws -> [SavedImage] {
        table.images(in: "app", for: try #require(CacheScope(scope)), policies, at: now).filter { $0.tag != nil }
    }

    @Test func `a tag moves to the later save whatever the clock says, and the old image stays untagged`() throws {
        var (old, new, table) = (try Self.image(1), try Self.image(2), SavedImageTable())
        table.merge([table.entry(saving: old, by: Self.nodes[1], atMilliseconds: 9_000)])
        table.merge([table.entry(saving: new, by: Self.nodes[0], atMilliseconds: 5)])
        old.tag = nil
        #expect(table.images(below: .root, at: 0) == [new, old])
        table.merge(table.tombstones(for: [new], at: 0))
        #expect(table.images(below: .root, at: 0) == [old])
        new.build = "again"
        table.merge([table.entry(saving: new, by: Self.nodes[0], atMilliseconds: 5)])
        #expect(try Self.tagged(table) == [new])
    }

    @Test func `each expiry is reported once, even while its entry must stay`() throws {
        var (old, new) = (try Self.image(1, expires: 20), try Self.image(2, expires: 10))
        let table = Self.table([old, new])
        old.tag = nil
        let rounds = [(0, 9), (9, 10), (10, 19), (19, 30)].map { table.images(expiredSince: $0, at: $1) }
        #expect(rounds == [[], [new], [], [old]])
        new.holders = [Self.nodes[3], Self.nodes[2]]
        for (live, recorder) in [(4, 3), (3, 2), (2, 0)] {
            let nodes = Array(Self.nodes.prefix(live))
            let recorders = nodes.filter { HolderRepair(own: $0, live: nodes, inService: nodes).recordsExpiry(of: new) }
            #expect(recorders == [Self.nodes[recorder]])
        }
    }

    @Test func `an expired image does not return its tag to an older one`() throws {
        var table = Self.table([try Self.image(1, expires: 20), try Self.image(2, expires: 10)])
        #expect(try Self.tagged(table, at: 9).count == 1)
        table.remove(table.expired(at: 10))
        #expect(try Self.tagged(table, at: 10).isEmpty)
        #expect(table.expired(at: 20).count == 2)
        table.remove(table.expired(at: 20))
        #expect(table.count == 0 && table.entries.isEmpty)
    }

    @Test func `a reader finds the nearest scope's tag, and only what its ancestors share`() throws {
        var (main, pull) = (try Self.image(1, scope: "main"), try Self.image(2, scope: "main/pr"))
        let (table, pattern) = (Self.table([main, pull]), try #require(ScopePattern("main")))
        var (images, secrets) = (ScopePolicies(), ScopePolicies())
        images.tables[pattern, default: ScopePolicy()].sharesSavedImages = true
        images.tables[try #require(ScopePattern("/"))] = images.tables[pattern]
        secrets.tables[pattern, default: ScopePolicy()].sharesSecretResults = true
        #expect(try Self.tagged(table, for: "main") == [main])
        #expect(try Self.tagged(table, for: "main/pr", images) == [pull])
        #expect(try Self.tagged(table, for: "main/other", images) == [main])
        #expect(try Self.tagged(table, for: "main/other").isEmpty)
        #expect(try Self.tagged(table, for: "main/other", secrets).isEmpty)
        #expect(table.images(in: "app", for: .root, images, at: 0).isEmpty)
        #expect(table.images(below: pull.scope, at: 0) == [pull])

        func restricted(_ policies: ScopePolicies) -> [SavedImage] {
            Self.table([main]).restrictedImages(in: "app", for: pull.scope, policies, at: 0)
        }
        main.privateImages = [try Reference(parsing: "registry.example/base:1")]
        #expect(try Self.tagged(Self.table([main]), for: "main/pr", images).isEmpty)
        #expect(restricted(images) == [main] && restricted(ScopePolicies()).isEmpty)

        (main.isSecret, main.privateImages) = (true, [])
        secrets.tables[pattern]?.sharesSavedImages = true
        #expect(Self.table([main]).images(in: "app", for: pull.scope, images, at: 0).isEmpty)
        #expect(restricted(images).isEmpty)
        #expect(try Self.tagged(Self.table([main]), for: "main") == [main])
        #expect(try Self.tagged(Self.table([main]), for: "main/pr", secrets) == [main])
        #expect(try Self.tagged(Self.table([Self.image(3), main]), for: "main/pr", images).isEmpty)
        pull.tag = nil
        #expect(try Self.tagged(Self.table([main, pull]), for: "main/pr", secrets) == [main])
    }

    @Test func `the quota counts shared blobs once, and evicts old images that have lost their tag first`() throws {
        let images = [
            try Self.image(1, 9), try Self.image(2, 9), try Self.image(3, tag: nil), try Self.image(4, scope: "a"),
            try Self.image(5, scope: "a"),
        ]
        let (table, next) = (Self.table(images), [try Self.image(6, 9, tag: "2")])
        func evicted(quota: Int64, at now: Int64) throws -> [Descriptor] {
            try table.evictions(toSave: next, quota: quota, Self.evicting(), at: now).map(\.image.root)
        }
        #expect(table.bytes(at: 0) == 600)
        #expect(try evicted(quota: 700, at: 0).isEmpty)
        #expect(try evicted(quota: 600, at: 3_600) == [images[0].root])
        #expect(throws: SavedImageLimitError.quota(.root, limit: 600, excess: 100)) { try evicted(quota: 600, at: 9) }
        #expect(try evicted(quota: 500, at: 3_600) == [images[0].root, images[1].root])
        // Team a has less than the root scope, until that has only the new image.
        #expect(throws: SavedImageLimitError.self) { try evicted(quota: 300, at: 3_600) }
    }

    @Test func `a full quota evicts from the largest team, and a pull request leaves that to the next trusted save`()
        throws
    {
        let scopes = ["a", "a", "a", "a", "a", "a/pr-1", "b", "b"]
        let images = try scopes.enumerated().map { try Self.image(UInt8($0), tag: "\($0)", scope: $1) }
        func evicted(by scope: String) throws -> [SavedImage] {
            let keys = try Self.table(images).evictions(
                toSave: [Self.image(99, tag: "new", scope: scope)], quota: 800, Self.evicting(), at: 3_600
            ).map(\.key)
            return images.filter { keys.contains(SavedImageEntry.Key($0)) }
        }
        #expect(try ["a", "b", "c"].flatMap(evicted) == [images[0], images[0], images[0]])
        #expect(try ["a/pr-2", "b/pr-1"].flatMap(evicted).isEmpty)
    }

    @Test(arguments: ["a/b", "a/pr-1"]) func `a scope cannot escape its quota through a child scope`(
        path: String
    ) throws {
        var (policies, limited) = (ScopePolicies(), ScopePolicy())
        limited.savedImageQuota = 100
        policies.tables[try #require(ScopePattern("a"))] = limited
        let (first, child) = (try Self.image(1, scope: "a"), try Self.image(2, scope: path))
        let (table, other) = (Self.table([first]), try Self.image(3, scope: "b"))
        #expect(throws: SavedImageLimitError.quota(first.scope, limit: 100, excess: 100)) {
            try table.evictions(toSave: [child], quota: .max, policies, at: 0)
        }
        #expect(try table.evictions(toSave: [other], quota: .max, policies, at: 0).isEmpty)
    }

    @Test func `a scope's quota also limits its tags and its removed images`() throws {
        var (policies, limited) = (ScopePolicies(), ScopePolicy())
        limited.savedImageQuota = 1_000
        policies.tables[try #require(ScopePattern("a"))] = limited
        let scope = try #require(CacheScope("a"))
        let images = try (0...300).map { try Self.image(1, tag: "\($0)", scope: "a/b") }
        func save(_ image: SavedImage, in table: SavedImageTable) throws {
            _ = try table.evictions(toSave: [image], quota: 100_000, policies, at: 0)
        }
        try save(images[300], in: Self.table(Array(images[..<299])))
        var table = Self.table(Array(images[..<300]))
        table.merge(table.tombstones(for: images, at: 0))
        #expect(throws: SavedImageLimitError.entries(scope)) { try save(images[300], in: table) }
        try save(try Self.image(1, scope: "b"), in: table)
    }

    @Test(arguments: [100_000, 50_000] as [Int64])
    func `a team that saves more than the table or its share holds gets a shorter time to live, and no other does`(
        teamQuota: Int64
    ) throws {
        var (policies, limited) = (ScopePolicies(), ScopePolicy())
        limited.savedImageQuota = teamQuota
        policies.tables[try #require(ScopePattern("a"))] = limited
        let week = Int64(7 * 86_400)
        let (large, small) = (try #require(CacheScope("a")), try #require(CacheScope("b")))
        var table = Self.table([try Self.image(1, scope: "b", expires: .max)])
        for now in stride(from: 0, to: 12 * 86_400, by: 3_600) as StrideTo<Int64> {
            table.remove(table.expired(at: now))
            let expires = now + table.lifetime(in: large, ttl: week, quota: 100_000, policies, capacity: 500)
            let images = try (0..<6).map { try Self.image(1, tag: "\(now)-\($0)", scope: "a", expires: expires) }
            table.merge(images.map { SavedImageEntry($0, stamp: now, writer: Self.nodes[0]) })
            #expect(table.count <= 500 * teamQuota / 100_000)
        }
        #expect(table.lifetime(in: large, ttl: week, quota: 100_000, policies, capacity: 500) < week)
        #expect(table.lifetime(in: small, ttl: week, quota: 100_000, policies, capacity: 500) == week)
    }

    @Test(arguments: 0..<4) func `the node with the repository's earlier layers is preferred`(keeper: Int) throws {
        var (old, new) = (try Self.image(1, 9), try Self.image(2, 9))
        (old.holders, new.holders) = ([Self.nodes[keeper]], [Self.nodes[(keeper + 1) % 4]])
        let affinity = Self.table([old]).affinity(to: new, at: 0)
        let ranked = ReplicaPlacement(among: Self.nodes).targets(for: Digest.of([]), apartFrom: []) {
            affinity[$0] ?? 0
        }
        #expect(Array(ranked.prefix(2)) == new.holders + old.holders)
    }

    @Test func `the first live holder repairs, but not while the other one restarts`() {
        let (a, b, c, d) = (Self.nodes[0], Self.nodes[1], Self.nodes[2], Self.nodes[3])
        var view = HolderRepair(own: a, live: [a, c], inService: [a, c])
        #expect(!view.isDue([b, a]) && !view.isDue([a, c]) && !view.isDue([b, d]) && !view.isDue([c]))
        #expect(view.isDue([a]) && view.isDue([a, c, b]))
        view.lost = [b, d]
        #expect(view.isDue([b, a]) && view.isDue([b, d]) && !view.isDue([b, c]))
        #expect(!HolderRepair(own: a, live: [a], inService: [a]).isDue([a]))
        #expect(HolderRepair.holders(confirmed: [a, c], former: [b, a]) == [a, c])
        #expect(HolderRepair.holders(confirmed: [c], former: [b, a]) == [c, b, a])
        #expect(HolderRepair.holders(confirmed: [], former: [b, a]) == [b, a])
    }

    /// Nodes with wrong clocks save, remove and move images, and their messages are lost, repeated and reordered.
    @Test(arguments: UInt64(0)..<32) func `concurrent writers converge`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        var tables = Self.nodes.map { _ in SavedImageTable() }
        var sent: [SavedImageEntry] = []
        for step in Int64(0)..<200 {
            let (node, now) = (Int.random(in: 0..<4, using: &random), step / 4)
            let own = tables[node].entries.sorted { $0.versionHash < $1.versionHash }
            var made: [SavedImageEntry] = []
            switch Int.random(in: 0..<6, using: &random) {
            case 0:
                let image = try Self.image(
                    .random(in: 0..<4, using: &random), tag: ["1", "2"].randomElement(using: &random),
                    expires: now + .random(in: 1..<80, using: &random))
                let time = Int64.random(in: 0..<50, using: &random)
                made = [tables[node].entry(saving: image, by: Self.nodes[node], atMilliseconds: time)]
                var saved = tables[node]
                saved.merge(made)
                #expect(try Self.tagged(saved, at: now).contains(image))
            case 1:
                let images = tables[node].images(below: .root, at: now).shuffled(using: &random)
                made = tables[node].tombstones(for: Array(images.prefix(1)), at: now)
            case 2: made = own.shuffled(using: &random).prefix(1).map { $0.held(by: [Self.nodes[node]]) }
            case 3: tables[node].remove(tables[node].expired(at: now))
            default: tables[node].merge(Array(sent.shuffled(using: &random).prefix(3)))
            }
            tables[node].merge(made)
            sent += made
        }
        let all = tables.flatMap(\.entries).sorted { $0.versionHash < $1.versionHash }
        for node in tables.indices {
            tables[node].merge(all.shuffled(using: &random))
            tables[node].remove(tables[node].expired(at: 50))
            #expect(tables[node].count == tables[node].entries.count)
            #expect(Set(tables[node].entries) == Set(tables[0].entries))
            #expect(try Self.tagged(tables[node], at: 50) == Self.tagged(tables[0], at: 50))
        }
    }

    @Test func `untrusted scopes get parts of the quota, and leave that of their parent alone`() throws {
        var policies = ScopePolicies()
        policies.tables[try #require(ScopePattern("a")), default: ScopePolicy()].savedImageQuota = 300
        var (table, number) = (SavedImageTable(), UInt8(0))
        func save(in scopes: String...) throws -> [Bool] {
            try scopes.map { scope in
                number += 1
                let image = try Self.image(number, tag: "\(number)", scope: scope)
                guard (try? table.evictions(toSave: [image], quota: 800, policies, at: 0)) != nil else { return false }
                return !table.merge([table.entry(saving: image, by: Self.nodes[0], atMilliseconds: 0)]).isEmpty
            }
        }
        #expect(try save(in: "a/pr-1", "a/pr-1/x", "a/pr-1/y", "a/pr-2", "a/pr-3") == [true, true, false, true, false])
        #expect(try save(in: "b/pr-1", "c/pr-1") == [true, false])
        #expect(try save(in: "a", "a", "a", "a", "b") == [true, true, true, false, true])
    }

    @Test func `a tagged image stays until it expires, unless its own team has chosen eviction`() throws {
        let images = try [Self.image(1), Self.image(2)] + (3...5).map { try Self.image($0, tag: "\($0)", scope: "a") }
        let (table, next) = (Self.table(images), [try Self.image(6, tag: "2")])
        func evicted(quota: Int64, _ policies: ScopePolicies) -> [Descriptor]? {
            try? table.evictions(toSave: next, quota: quota, policies, at: 3_600).map(\.image.root)
        }
        #expect(evicted(quota: 500, ScopePolicies()) == [images[0].root])
        #expect(evicted(quota: 400, ScopePolicies()) == nil)
        #expect(evicted(quota: 400, try Self.evicting("b")) == nil)
        #expect(Set(evicted(quota: 400, try Self.evicting("a")) ?? []) == [images[0].root, images[2].root])
    }

    @Test func `a renewal wins over a change of the holders, and loses to a removal`() throws {
        let image = try Self.image(1)
        var table = Self.table([image])
        let saved = try #require(table.entries.first)
        #expect(table.renewals(of: image, for: 100_000, at: 1_000).isEmpty)
        #expect(table.renewals(of: image, for: 100_000, at: 100_000).isEmpty)
        table.merge(table.renewals(of: image, for: 100_000, at: 50_000) + [saved.held(by: Self.nodes)])
        #expect(try Self.tagged(table, at: 120_000).map(\.expires) == [150_000])
        table.merge([saved.removed])
        #expect(table.images(below: .root, at: 0).isEmpty)
    }

    @Test func `the default quota follows the members' total cache`() {
        #expect([[200], [800, 800, 8]].map(SavedImageSettings().quota(forCaches:)) == [50, 201])
    }
}
