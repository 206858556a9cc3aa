internal import ClusterCache
internal import ClusterModel
internal import OCI
internal import Testing

@testable internal import Bucket

/// Returns a record and its layer, whose pack has this number.
private func result(_ number: Int, bytes: Int64 = 100, used: Int64 = 0, scope: CacheScope = .root) -> [BucketItem] {
    let name = Digest.of("\(number)".utf8)
    let pack = Pack(
        id: UInt64(number), secret: name.bytes, objectCount: 1, bytes: bytes, tableRange: 0..<1, tableDigest: name)
    let layer = BucketItem(.init(.layer, name), access: .init(scope, .shared), value: Pack.encode([pack]), at: 0)
    var record = BucketItem(.init(.record, name), access: layer.access, at: used)
    record.contents = [layer.key]
    return [record, layer]
}

func testKey(_ letter: String) throws -> BucketKey {
    try BucketKey(String(repeating: letter, count: 42) + "A=", place: "test")
}

@Suite struct IndexTests {
    /// Writers with old views add records, remove them and merge files, and are killed between any two requests.
    @Test(arguments: UInt64(0)..<100) func `a new node never uses a record without its removal`(_ seed: UInt64) {
        var random = SplitMix64(seed: seed)
        var (bucket, views) = ([IndexFile.Name: IndexFile](), Array(repeating: BucketIndex(), count: 3))
        var (written, removed) = (Set<BucketItem.Key>(), Set<BucketItem.Key>())
        let losesFiles = seed.isMultiple(of: 2)
        func refresh(_ view: inout BucketIndex) {
            view.update(listed: Set(bucket.keys), read: bucket.filter { [view] in view.files[$0.key] == nil }, at: 0)
        }
        func removals(_ view: BucketIndex) -> [BucketItem] {
            Array(Set(view.names(.removals).flatMap { view.files[$0]?.items ?? [] }))
        }
        func write(
            _ items: [BucketItem], _ kind: IndexFile.Name.Kind, _ view: inout BucketIndex,
            replacing old: [IndexFile.Name] = []
        ) {
            let name = IndexFile.Name(fingerprint: "", id: random.next(), kind: kind)
            var file = view.newFile(at: 0, replacesRemovals: kind == .removals && !old.isEmpty)
            file.items = items
            bucket[name] = file
            view.add(file, named: name)
            for name in old where !random.next().isMultiple(of: 5) { bucket[name] = nil }
        }
        for step in 0..<60 {
            let writer = Int(random.next() % 3)
            var view = views[writer]
            switch random.next() % 8 {
            case 0, 1:
                write(result(step), .items, &view)
                written.insert(result(step)[0].key)
            case 2:
                guard
                    let key = view.recent.items.keys.filter({ $0.kind == .record && !removed.contains($0) }).min(by: {
                        $0.name < $1.name
                    })
                else { break }
                write(view.recent.items[key] ?? [], .removals, &view)
                write([], .items, &view)
                removed.insert(key)
            case 3:
                write(
                    view.recent.items.values.flatMap(\.self), .base, &view,
                    replacing: view.names(.items) + view.names(.base))
            case 4: write(removals(view), .removals, &view, replacing: view.names(.removals))
            case 5:
                if losesFiles, let name = view.names(.removals).first { bucket[name] = nil }
            case 6:
                view = BucketIndex()
                refresh(&view)
            default: refresh(&view)
            }
            views[writer] = view
            var new = BucketIndex()
            refresh(&new)
            #expect(removed.intersection(new.recent.items.keys).isSubset(of: removals(new).map(\.key)), "step \(step)")
            #expect(losesFiles || new.lost.isEmpty && written.isSubset(of: new.recent.items.keys), "step \(step)")
        }
    }

    private func kept(
        _ items: [BucketItem], bytes: Int64 = .max, usedSince: Int64 = 0, lost: UInt64? = nil
    ) -> Set<UInt64> {
        var plan = RetentionPlan(at: 10_000)
        let parts = [true, false].map { isContent in BucketView(items.filter { $0.key.isContent == isContent }) }
        for part in parts { plan.add(part, isIntact: { $0.id != lost }) }
        plan.decide(.init(bytes: bytes, usedSince: usedSince), isUntrusted: { !$0.isRoot })
        let view = BucketView(parts.flatMap(plan.kept))
        #expect(view.items.values.joined().allSatisfy { view.has($0, slack: 1) })
        #expect(Set(view.items.values.joined().flatMap(\.packs).map(\.id)) == plan.packs)
        return plan.packs
    }

    @Test func `the limits apply by last use`() {
        let items = (1...4).flatMap { result($0, used: Int64($0)) } + result(1, used: 5)
        #expect(kept(items, bytes: 250) == [1, 4])
        #expect(kept(items, usedSince: 3) == [1, 3, 4])
        #expect(kept(items, bytes: 250, lost: 4) == [1, 3])
    }

    @Test func `a layer stays with its last record, and a saved image whatever its age`() {
        var (child, image) = (result(2, used: 9), result(3))
        child[0].contents.append(result(1)[1].key)
        image[0].key = .init(.image, image[0].key.name)
        #expect(kept(result(1) + child + image + result(4) + [result(5)[1]], usedSince: 5) == [1, 2, 3])
    }

    @Test func `untrusted scopes get a quarter of the bucket`() throws {
        let scope = try #require(CacheScope("pr-1"))
        #expect(kept(result(1) + (2...9).flatMap { result($0, used: Int64($0), scope: scope) }, bytes: 400) == [1, 9])
    }

    @Test func `a file is refused after any change, under another name and with another key`() throws {
        let (key, other, name) = (
            try testKey("A"), try testKey("B"), IndexFile.Name(fingerprint: "0", id: 1, kind: .items)
        )
        let file = IndexFile(created: 1, requires: [2], replaces: [3], lost: [4: 5], items: result(1))
        let sealed = try file.sealed(as: name, with: key)
        #expect(try IndexFile(opening: sealed, named: name, with: key) == file)
        #expect(throws: CodecError.self) { try IndexFile(opening: sealed, named: name, with: other) }
        #expect(throws: CodecError.self) {
            try IndexFile(opening: sealed, named: .init(fingerprint: "0", id: 2, kind: .items), with: key)
        }
        for position in sealed.indices {
            var changed = sealed
            changed[position] ^= 1
            for bytes in [changed, Array(sealed[..<position])] {
                #expect(throws: CodecError.self) { try IndexFile(opening: bytes, named: name, with: key) }
            }
        }
    }

    @Test(arguments: [false, true]) func `a read-only key decrypts its scope and the ancestors, without secrets`(
        _ isPrivate: Bool
    ) throws {
        let (master, name) = (try testKey("A"), IndexFile.Name(fingerprint: "0", id: 1, kind: .items))
        let scopes = ["", "shop", "shop/pr-1", "bank"].compactMap { CacheScope($0) }
        let levels: [BucketItem.Access.Level] = [.shared, .privateSources, .secret]
        let items = scopes.flatMap { scope in
            levels.map { BucketItem(result(1)[0].key, access: .init(scope, $0), at: 0) }
        }
        let reader = try BucketKey(master.readOnly(for: scopes[1], includesPrivateSources: isPrivate), place: "test")
        let read = try IndexFile(
            opening: IndexFile(items: items).sealed(as: name, with: master), named: name, with: reader)
        #expect(Set(read.items) == Set((isPrivate ? [0, 1, 3, 4] : [0, 3]).map { items[$0] }))
        #expect(reader.signer == nil)
        #expect(throws: BucketError.self) { try reader.readOnly(for: scopes[3], includesPrivateSources: false) }
    }
}
