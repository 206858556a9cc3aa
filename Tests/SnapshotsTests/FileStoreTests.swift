internal import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Tasks
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Content that layers share: what steps see of it, what it counts as, and when it is deleted.
@Suite struct FileStoreTests {
    @Test func `equal files are stored once, and a step sees separate files that it cannot change in the store`() throws
    {
        let store = try TestStore()
        let layers = try ["seq 9999 | tee a > b; ln b twin", "seq 9999 > c; chmod 600 c"].map(store.deduplicated)
        let chain = LayerChain(try layers.map(store.snapshots.descriptor))
        #expect(store.storedFiles == 1)
        let work = try store.snapshots.prepare(over: chain, chargedTo: nil)
        let listing = "ls -A; stat -c %h a b c; stat -c %i a b c | sort -u | wc -l; stat -c %d . a c | uniq | wc -l"
        #expect(output("cd \(work.path); { \(listing); } | xargs") == "a b c twin 1 2 1 3 1\n")
        shell("cd \(work.path); test ! -e .wh.; mkdir .wh.; rmdir .wh.; echo x >> a; chmod 0 c; truncate -s 1 c; : > b")
        store.snapshots.discard(work)
        for layer in chain.layers { #expect(try store.inspector.verify(layer.id).isEmpty) }
    }

    @Test(arguments: [
        "true", "truncate -s 0 files; truncate -s 4 files", "printf WRONG | dd of=files conv=notrunc status=none",
    ])
    func `a file is deleted with its last layer, whatever happened to the cached lists`(damage: String) throws {
        let store = try TestStore()
        let layers = try ["echo 1 > a; echo 2 > b", "echo 1 > c"].map(store.deduplicated)
        _ = try store.snapshots.diskUsage(of: layers.map { ($0, .root) })
        shell("for d in \(store.root)/store/layers/*; do cd $d; \(damage); done")
        try store.snapshots.remove(layers[0])
        try store.snapshots.collectFiles()
        #expect(try store.inspector.verify(layers[1]).isEmpty && store.storedFiles == 1)
        try store.snapshots.remove(layers[1])
        _ = try SnapshotStore(root: store.snapshots.root)
        #expect(store.storedFiles == 0)
    }

    @Test(arguments: [false, true], [false, true])
    func `a new layer keeps a file that it has found, even during a collection`(isDuring: Bool, isSealed: Bool) throws {
        let store = try TestStore()
        let old = try store.snapshots.manifest(of: store.layer("printf 1 > a").layers[0].id)
        let (files, staged) = (store.snapshots.files, try StagedLayer(in: store.snapshots, chargedTo: nil))
        try store.snapshots.remove(old.id)
        files.release(files.keys(of: old))
        if !isDuring { _ = try staged.add([0x31]) }
        try files.collect { _ in if isDuring { _ = try staged.add([0x31]) } }
        #expect(store.storedFiles == 1)
        if isSealed { try staged.seal(old) }
        staged.remove()
        try store.snapshots.collectFiles()
        #expect(store.storedFiles == (isSealed ? 1 : 0))
    }

    @Test func `a temporary layer's files are collected by its own process, and cost the next start no scan`() throws {
        let store = try TestStore()
        try store.snapshots.removeTemporary(store.layer("echo 1 > a").layers[0].id)
        #expect(try store.snapshots.list().isEmpty && listDirectory(store.snapshots.root + "/removed").isEmpty)
        try store.snapshots.collectFiles()
        #expect(store.storedFiles == 0)
    }

    @Test(arguments: ["mkdir work/7", "echo earlier > boot"])
    func `no layer relies on a torn file that a crash has left`(crash: String) throws {
        let store = try TestStore()
        let layers = try ["echo 1 > torn", "echo 2 > kept"].map(store.deduplicated)
        shell(
            ": > \(try store.stored("torn", in: layers[0])); cd \(store.snapshots.root); rm -r layers/\(layers[0].hex); \(crash)"
        )
        let again = try SnapshotStore(root: store.snapshots.root)
        #expect(try LayerInspector(of: again).verify(layers[1]).isEmpty && store.storedFiles == 1)
    }

    @Test func `a copy of the root directory without extended attributes has the same trees`() throws {
        let store = try TestStore()
        let chain = try store.layer("echo 1 > a")
        let before = try store.dump(chain)
        shell("cp -r \(store.root)/store \(store.root)/copy")
        let view = try SnapshotStore(root: store.root + "/copy").view(of: chain, chargedTo: .node)
        defer { view.release() }
        expectSame(treeDump(view.path), before)
    }

    @Test func `a shared file counts for the layer that is evicted last, and again in scopes that cannot read it`()
        throws
    {
        let store = try TestStore()
        let layers = try ["a/pr", "a", "a", "b"].enumerated().map { number, scope in
            (id: try store.deduplicated("seq 170000 > f\(number)"), scope: try #require(CacheScope(scope)))
        }
        let sizes = try store.snapshots.diskUsage(of: layers)
        #expect(layers.map { sizes[$0.id].map { $0.bytes >> 20 } } == [0, 1, 0, 1])
        #expect(store.snapshots.totals.bytes >> 20 == 1)
    }

    @Test func `a file of a cache mount that changed after its scan does not enter the store`() throws {
        let store = try TestStore()
        let mount = store.root + "/mount"
        shell("mkdir \(mount); echo right > \(mount)/f")
        let scan = try DirectoryScan(of: mount, known: FileDigests()) { false }
        shell("echo wrong > \(mount)/f")
        #expect(throws: SnapshotError.self) { try store.snapshots.store(scan, SourceHistory()) { false } }
        #expect(store.storedFiles == 0)
    }
}
