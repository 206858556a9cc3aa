internal import ClusterModel
internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Tasks
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// When files keep their inodes, when they are deduplicated, and that no move loses one.
@Suite struct UnpackedLayerTests {
    /// Twenty files, which are enough for deduplication.
    private static let files = "mkdir -p d; for i in $(seq 20); do seq $i 5000 > d/$i; done"

    private func inodes(_ chain: LayerChain, in store: SnapshotStore, _ format: String = "%i %C@") throws -> String {
        let view = try store.view(of: chain, chargedTo: nil)
        defer { view.release() }
        return output("find \(view.path)/d -type f -printf '%P \(format)\\n' | sort")
    }

    /// Returns a layer with those files, which is newer than all mounts so far by the file system's clock.
    private func version(_ script: String, in store: TestStore, over chain: LayerChain = .scratch) throws -> LayerChain
    {
        let tick = "touch t u; until [ -n \"$(find u -newer t)\" ]; do touch u; done; rm t u"
        return try store.layer(over: chain, "\(Self.files); \(tick); \(script)")
    }

    @Test func `a step's files keep their inodes and ctimes, also after a reboot`() throws {
        let store = try TestStore()
        let base = try store.layer("mkdir d; echo 1 > d/old; echo 2 > same")
        let listing = "find d -type f -printf '%P %i %C@\\n' | sort > \(store.root)/seen"
        let chain = try store.layer(over: base, "rm -r d; : >> same; \(Self.files); ln d/1 d/link; \(listing)")
        #expect(try inodes(chain, in: store.snapshots) == output("cat \(store.root)/seen"))
        shell("echo earlier > \(store.snapshots.root)/boot")
        #expect(try inodes(chain, in: SnapshotStore(root: store.snapshots.root)) == output("cat \(store.root)/seen"))
    }

    /// buildkitd 0.32 exports neither, but its next step sees the copy.
    @Test(arguments: [("cp -p a t; mv t a", "a", 2), ("cp -p b t; mv t b", "b", 2), ("chown -R 0 .", "", 1)])
    func `a copy that replaces a hard link is a change, and a copy-up is none`(
        script: String, name: String, layers: Int
    ) throws {
        let store = try TestStore()
        let chain = try store.layer(over: store.layer("echo x > a; ln a b"), script)
        #expect(chain.layers.count == layers)
        if !name.isEmpty { _ = try store.layer(over: chain, "test $(stat -c %h \(name)) = 1") }
    }

    @Test func `a superseded layer is deduplicated once, and not while a build needs it`() throws {
        let store = try TestStore()
        let old = try version("echo 1 > v", in: store)
        let before = try store.dump(old)
        let new = try version("echo 2 > v", in: store)
        try store.snapshots.trim { _ in true }
        #expect(store.storedFiles == 42)
        let kept = try inodes(new, in: store.snapshots)
        try store.snapshots.trim()
        #expect(store.storedFiles == 22)
        expectSame(try store.dump(old), before)
        #expect(try inodes(new, in: store.snapshots) == kept)
        _ = try version("echo 3 > v", in: store)
        try store.snapshots.trim()
        #expect([old, new].map { store.snapshots.isUnpacked($0.layers[0].id) } == [true, false])
    }

    @Test(arguments: ["", "--separate-git-dir=../repository"])
    func `the layers of a Git work tree are never deduplicated`(option: String) throws {
        let store = try TestStore()
        let chain = try store.layer(
            over: version("echo 1 > v", in: store), "cd d; git init -q --template= \(option); git add .")
        let before = try inodes(chain, in: store.snapshots)
        _ = try version("echo 2 > v", in: store)
        try store.snapshots.trim()
        #expect(try store.snapshots.deduplicate(freeing: 1 << 30))
        #expect(try inodes(chain, in: store.snapshots) == before)
    }

    /// With buildkitd 0.32 and Git 2.39, the next step finds each of these work trees clean.
    @Test(arguments: ["cp -p d/1 t; mv t d/1", "mv d e; mv e d", "cp -a d e; rm -r d; cp -a e d; rm -r e"])
    func `a file that replaces an equal one keeps the inode that a Git index has`(script: String) throws {
        let store = try TestStore()
        let base = try store.layer(
            "mkdir src; cd src; \(Self.files); touch -d @7 d/*; git init -q --template=; git add .")
        let chain = try store.layer(over: base, "cd src; \(script); git update-index -q --refresh")
        _ = try store.layer(over: chain, "cd src; git diff-files --quiet")
    }

    @Test(arguments: [
        "chown -R 0 src; cd src; echo > new; git add new", "cp -p src/d/1 t; mv t src/d/1; echo > src/new",
        "cp -p other/1 t; mv t other/1; cd src; echo > new; git add new",
        "cp -p src/d/1 t; mv t src/d/1; touch -d @7 src/.git/index",
    ])
    func `an unchanged file that no new Git index needs is not part of the layer`(script: String) throws {
        let store = try TestStore()
        let base = try store.layer(
            "mkdir src other; echo > other/1; cd src; \(Self.files); git init -q --template=; git add .")
        let manifest = try store.snapshots.manifest(of: store.layer(over: base, script).layers[1].id)
        #expect(manifest.entries.map(\.displayPath).filter { $0.hasSuffix("/1") } == [])
    }

    @Test func `the next version of a copy takes the files of the last one, without their metadata`() throws {
        let store = try TestStore()
        func imported(_ script: String) throws -> LayerChain {
            shell("rm -rf \(store.root)/in; mkdir \(store.root)/in; cd \(store.root)/in; \(Self.files); \(script)")
            return LayerChain([try store.snapshots.importDirectory(store.root + "/in")])
        }
        let old = try imported("chown 5:6 d/1; chmod 4700 d/1; setfattr -n user.a -v b d/2; echo 1 > v")
        let (before, numbers) = (try store.dump(old), try inodes(old, in: store.snapshots, "%i"))
        shell("touch -d @7 \(store.snapshots.root)/unpacked/*")
        let new = try imported("echo 2 > v")
        try store.snapshots.retireVersions(before: new.layers[0].id) { _ in false }
        #expect(try inodes(new, in: store.snapshots, "%i") == numbers && store.storedFiles == 22)
        expectSame(try store.dump(new), treeDump(store.root + "/in"))
        expectSame(try store.dump(old), before)
    }

    @Test func `an evicted directory leaves the files that other layers need`() throws {
        let store = try TestStore()
        let layers = try [1, 2].map { try version("echo \($0) > v", in: store).layers[0].id }
        #expect(try store.snapshots.deduplicate(freeing: 1) && store.storedFiles == 22)
        let sizes = try store.snapshots.diskUsage(of: layers.map { ($0, .root) })
        #expect(layers.map { sizes[$0]?.inodes ?? 0 > 20 } == [true, false])
        try store.snapshots.remove(layers[1])
        try store.snapshots.collectFiles()
        #expect(try store.inspector.verify(layers[0]).isEmpty && store.storedFiles == 21)
    }

    @Test(arguments: [
        "setfattr -x \(UserNamespace.attributePrefix)state .", ": > index",
        "setfattr -n \(UserNamespace.attributePrefix)state -v \"$(stat -c %i .) manifest earlier-boot\" .",
    ])
    func `after a crash, an unsynced directory keeps its moved files and loses its torn copies`(crash: String) throws {
        let store = try TestStore()
        let old = try version("echo 1 > v", in: store)
        _ = try version("echo 2 > v", in: store)
        try store.snapshots.trim()
        let before = try store.dump(old)
        try store.damage(old.layers[0].id, "printf torn 1<> d/1; : > d/2; rm d/3; cd ..; \(crash)")
        let view = try SnapshotStore(root: store.snapshots.root).view(of: old, chargedTo: .node)
        defer { view.release() }
        expectSame(treeDump(view.path), before)
        #expect(store.storedFiles == 42)
    }

    @Test func `a file is not deleted for a copy that is not synced`() throws {
        var disk = DiskCalls.system
        disk.syncFileSystem = { _ in -1 }
        let store = try TestStore(disk: disk)
        let (old, new) = (try version("echo 1 > v", in: store), try version("echo 2 > v", in: store))
        try store.snapshots.trim()
        _ = try store.dump(old)
        try store.snapshots.remove(new.layers[0].id)
        try store.snapshots.trim()
        #expect(store.storedFiles == 41)
    }

    @Test func `readers find every file while it moves`() throws {
        let store = try TestStore()
        let chains = try [1, 2].map { try version("echo \($0) > v", in: store) }
        let isDone = Atomic(false)
        let mover = BlockingThread.begin {
            defer { isDone.store(true, ordering: .relaxed) }
            return Result {
                for round in 0..<30 {
                    for chain in chains { store.snapshots.files.retire(chain.layers[0].id) }
                    if round % 3 == 0 { try store.snapshots.collectFiles() }
                    try store.snapshots.view(of: chains[round % 2], chargedTo: nil).release()
                }
            }
        }
        while !isDone.load(ordering: .relaxed) {
            for chain in chains { #expect((try? store.inspector.verify(chain.layers[0].id)) == []) }
        }
        try mover.wait().get()
    }

    @Test func `a step that makes a stored layer again finds its damage`() throws {
        let store = try TestStore()
        let script = "echo right > file; touch -d @7 file"
        try store.damage(store.layer(script).layers[0].id, "echo wrong > file; touch -d @7 file")
        #expect(throws: SnapshotError.self) { try store.layer(script) }
    }

    @Test(arguments: ["fallocate -n -l 5M f", "head -c 5000000 /dev/zero >> f; echo 2 >> f"])
    func `a deduplicated file keeps no blocks that its layer is not charged for`(script: String) throws {
        let store = try TestStore()
        let layer = try store.deduplicated("echo 1 > f; " + script)
        #expect(try allocatedBlocks(store.stored("f", in: layer)) < 400 && store.inspector.verify(layer).isEmpty)
    }

    @Test func `after a power failure, a torn loose file does not stand in for a step's own`() throws {
        let store = try TestStore()
        let earlier = try store.deduplicated("echo 1 > a")
        _ = try store.layer("echo 1 > b")
        shell("echo 2 > \(try store.stored("a", in: earlier)); echo earlier > \(store.snapshots.root)/boot")
        #expect(try LayerInspector(of: SnapshotStore(root: store.snapshots.root)).verify(earlier).isEmpty)
    }

    @Test func `holes do not count in the size of a layer`() throws {
        #expect(try TestStore().layer("truncate -s 300M lastlog; echo > seen").bytes == 1)
    }
}
