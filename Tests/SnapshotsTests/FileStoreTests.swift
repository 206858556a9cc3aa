internal import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Content that layers share: what steps see of it, what it counts as, and when it is deleted.
@Suite struct FileStoreTests {
    @Test(arguments: LayerMount.allCases)
    func `equal files are stored once, and a step sees separate files that it cannot change in the store`(
        mount: LayerMount
    ) throws {
        let store = try TestStore(mount: mount)
        if TestStore.hasMetacopy { #expect(try store.snapshots.mounting().mount == mount) }
        let chain = try store.layer(over: store.layer("seq 9999 | tee a > b; ln b twin"), "seq 9999 > c; chmod 600 c")
        #expect(store.storedFiles == 1)
        let work = try store.snapshots.prepare(over: chain)
        let listing = "ls -A; stat -c %h a b c; stat -c %i a b c | sort -u | wc -l; stat -c %d . a c | uniq | wc -l"
        #expect(output("cd \(work.path); { \(listing); } | xargs") == "a b c twin 1 2 1 3 1\n")
        shell("cd \(work.path); test ! -e .wh.; mkdir .wh.; rmdir .wh.; echo x >> a; chmod 0 c; truncate -s 1 c; : > b")
        store.snapshots.discard(work)
        for layer in chain.layers { #expect(try store.inspector.verify(layer.id).isEmpty) }
    }

    @Test(arguments: [
        "chown -R 5:6 d", "mv d/f moved; ln d/e/g linked", "mv d renamed; rm renamed/f; chmod 600 renamed/e/g",
        "mv d x; mkdir d; mv x/e d/e", "mv d/e e; rm -r d; mv e d", "mv d/f x; echo more >> x", "chmod 700 zeros d/f",
    ])
    func `both ways to mount give the same layer`(script: String) throws {
        let layers = try LayerMount.allCases.map { mount in
            let (store, times) = (try TestStore(mount: mount), "find . -newermt @7 -exec touch -d @7 {} +")
            let files = "mkdir -p d/e; echo f > d/f; echo g > d/e/g; echo h > d/e/h; head -c 2 /dev/zero > zeros"
            let chain = try store.layer(over: store.layer("\(files); ln d/e/h d/e/i; \(times)"), "\(script); \(times)")
            #expect(try store.inspector.verify(chain.layers[1].id).isEmpty)
            return try store.snapshots.manifest(of: chain.layers[1].id).entries
        }
        #expect(layers[0] == layers[1])
    }

    /// GNU tar archives attributes in this order.
    @Test func `both ways to mount list a file's attributes in the same order`() throws {
        let lists = try LayerMount.allCases.map { mount in
            let store = try TestStore(mount: mount)
            let chain = try store.layer("echo > f; setfattr -n user.aaa -v $(seq -s '' 20) f; setfattr -n user.b f")
            let view = try store.snapshots.view(of: chain)
            defer { view.release() }
            return try LayerAttributes.read(FileDescriptor.directory(view.path).entry(beneath: Array("f".utf8)))
        }
        #expect(lists[0] == lists[1] && lists[0].count == 2)
    }

    /// With `metacopy=on`, Linux 6.1 to 7.3 would set the time when they copy up the content.
    @Test(
        arguments: [
            "true", "chmod 600 f", "chmod 644 f", "chown 5:6 f", "mv f g; mv g f", "ln f g", "touch -c -d @9 f",
            "setfattr -n user.a -v b f",
        ])
    func `only a write changes the modification time of a file that is opened`(change: String) throws {
        let store = try TestStore()
        let chain = try store.layer("seq 99999 > f; chmod 644 f; touch -d @7 f")
        let unwritten = [
            ": >> f", ": <> f; : >> f", ": >> f | : >> f | : >> f", "sync f", "sync f; : >> f",
            "(ulimit -f 1; trap '' XFSZ; true >> f) 2> /dev/null || true; : >> f",
        ]
        let written = [
            "echo >> f", "seq 99999 > f", "touch f", "perl -e 'truncate \"f\", 5; open F, \">>f\"'",
            "perl -e 'truncate \"f\", 5'", ": >> f | printf 1 1<> f | : >> f",
        ]
        for use in unwritten + written {
            let expected = written.contains(use) ? "-gt 9" : change.contains("@9") ? "= 9" : "= 7"
            let check = "test $(stat -c %Y f) \(expected)"
            _ = try store.layer(over: store.layer(over: chain, "\(change); \(use); \(check)"), check)
        }
    }

    /// With `metacopy=on`, Linux 7.3 would fail with EXDEV for an absolute path of more than 256 bytes.
    @Test(arguments: [253, 254]) func `a file with a long path can be linked`(length: Int) throws {
        let store = try TestStore()
        let path = "d/" + String(repeating: "n", count: length)
        let chain = try store.layer(over: store.layer("mkdir d; echo 1 > \(path)"), "ln \(path) short")
        _ = try store.layer(over: chain, "test $(cat short)$(stat -c %h short) = 12")
    }

    @Test func `a layer with the name of the store cannot replace the content of other layers`() throws {
        let store = try TestStore()
        let upper = try store.layer("echo right > file")
        let name = try store.stored("file", in: upper.layers[0].id).split(separator: "/").suffix(3).joined(
            separator: "/")
        let lower = try store.layer("mkdir -p $(dirname \(name)); echo wrong > \(name)")
        let view = try store.snapshots.view(of: LayerChain(lower.layers + upper.layers))
        defer { view.release() }
        #expect(output("cat \(view.path)/file") == "right\n")
    }

    @Test(arguments: [
        "true", "truncate -s 0 files; truncate -s 4 files", "printf WRONG | dd of=files conv=notrunc status=none",
    ])
    func `a file is deleted with its last layer, whatever happened to the cached lists`(damage: String) throws {
        let store = try TestStore()
        let layers = try ["echo 1 > a; echo 2 > b", "echo 1 > c"].map { try store.layer($0).layers[0].id }
        _ = try store.snapshots.diskBytes(of: layers.map { ($0, .root) })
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
        let (files, staged) = (store.snapshots.files, try StagedLayer(in: store.snapshots))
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

    @Test(arguments: ["mkdir work/7", "mv lower/* lower/earlier-boot"])
    func `no layer relies on a torn file that a crash has left`(crash: String) throws {
        let store = try TestStore()
        let layers = try ["echo 1 > torn", "echo 2 > kept"].map { try store.layer($0).layers[0].id }
        try store.damage(layers[0], ": > %torn; rm -r $layer; cd \(store.snapshots.root); \(crash)")
        let again = try SnapshotStore(root: store.snapshots.root)
        #expect(try LayerInspector(of: again).verify(layers[1]).isEmpty && store.storedFiles == 1)
    }

    @Test func `a copy of the root directory without extended attributes has the same trees`() throws {
        let store = try TestStore()
        let chain = try store.layer("echo 1 > a")
        let before = try store.dump(chain)
        shell("cp -r \(store.root)/store \(store.root)/copy")
        let view = try SnapshotStore(root: store.root + "/copy").view(of: chain)
        defer { view.release() }
        expectSame(treeDump(view.path), before)
    }

    @Test func `a shared file counts for the layer that is evicted last, and again in scopes that cannot read it`()
        throws
    {
        let store = try TestStore()
        let layers = try ["a/pr", "a", "a", "b"].enumerated().map { number, scope in
            (id: try store.layer("seq 170000 > f\(number)").layers[0].id, scope: try #require(CacheScope(scope)))
        }
        let sizes = try store.snapshots.diskBytes(of: layers)
        #expect(layers.map { sizes[$0.id].map { $0 >> 20 } } == [0, 1, 0, 1])
        #expect(store.snapshots.totals.bytes >> 20 == 1)
    }

    @Test func `unused copies are evicted beyond a quarter of the disk, and made again`() throws {
        let directory = TestStore.freshDirectory()
        shell("mount -t tmpfs -o size=16m tmpfs \(directory); mkdir \(directory)/in")
        defer { shell("umount \(directory); rmdir \(directory)") }
        let store = try SnapshotStore(root: directory + "/store", mount: .copy)
        let layers = try (0..<3).map { number in
            shell("seq 230000 > \(directory)/in/f; touch -d @\(number) \(directory)/in/f")
            return try store.importDirectory(directory + "/in")
        }
        let mounted = try store.view(of: LayerChain([layers[0]]))
        for layer in layers[1...] { try store.view(of: LayerChain([layer])).release() }
        #expect(layers.map { store.lowerDirectories.existing(of: $0.id).count } == [1, 0, 1])
        mounted.release()
        let again = try store.view(of: LayerChain([layers[1]]))
        #expect(output("tail -1 \(again.path)/f") == "230000\n")
        again.release()
    }

    @Test func `a file of a cache mount that changed after its scan does not enter the store`() throws {
        let store = try TestStore()
        let mount = store.root + "/mount"
        shell("mkdir \(mount); echo right > \(mount)/f")
        let scan = try DirectoryScan(of: mount, known: FileDigests()) { false }
        var replica = MountReplica()
        _ = replica.record(scan.manifest, at: .initial, always: true)
        shell("echo wrong > \(mount)/f")
        #expect(throws: SnapshotError.self) { try store.snapshots.store(replica, from: [scan]) { false } }
        #expect(store.storedFiles == 0)
    }
}
