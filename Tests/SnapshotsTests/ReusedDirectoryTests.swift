internal import Archive
internal import ArchiveFixtures
internal import ClusterModel
internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Directories that move whole: from a layer's earlier version, and from the staging area.
@Suite struct ReusedDirectoryTests {
    private static let tree = """
        mkdir -p big/in a/b/c a/other a.b linked; for i in $(seq 30); do seq $i 5000 > big/in/$i; done
        for d in a a/b a/b/c a/other a.b; do echo $d > $d/f; ln -s f $d/l; done; echo x > linked/x
        """

    private func imported(_ script: String, into store: TestStore) throws -> LayerChain {
        shell("mkdir -p \(store.root)/in; cd \(store.root)/in; \(script)")
        return LayerChain([try store.snapshots.importDirectory(store.root + "/in")])
    }

    private func directory(of chain: LayerChain, in store: TestStore) throws -> String {
        try store.snapshots.view(of: chain, chargedTo: nil).release()
        return try #require(store.snapshots.files.layers.withLock { $0.mountable[chain.layers[0].id] }).root
    }

    private func supersede(by chain: LayerChain, in store: TestStore) throws {
        shell("touch -d @7 \(store.snapshots.root)/unpacked/*")
        try store.snapshots.retireVersions(before: chain.layers[0].id) { _ in false }
    }

    @Test(arguments: [
        "echo new > a/b/f", "rm a/b/c/f", "rm -r a/b", "rm -r a/b; echo > a/b", "rm a/f; mkdir a/f", "chmod 700 a/b",
        "mv a/b a/moved", "ln a/b/c/f linked/y", "setfattr -n user.a -v b a/other/f", "ln -sfn g a.b/l",
        "cp big/in/1 a/copy",
    ])
    func `the next version has exactly its own tree, and the earlier one stays whole`(edit: String) throws {
        let store = try TestStore()
        let old = try imported(Self.tree, into: store)
        let before = try store.dump(old)
        let inode = try #require(stat.of(directory(of: old, in: store) + "/big/in")).st_ino
        let new = try imported(edit, into: store)
        try supersede(by: new, in: store)
        #expect(try stat.of(directory(of: new, in: store) + "/big/in")?.st_ino == inode)
        expectSame(try store.dump(new), treeDump(store.root + "/in"))
        try store.snapshots.trim()
        expectSame(try store.dump(old), before)
        let restarted = LayerInspector(of: try SnapshotStore(root: store.snapshots.root))
        for chain in [old, new] { #expect(try restarted.verify(chain.layers[0].id).isEmpty) }
    }

    @Test(arguments: ["chmod 777 a/other/f", "echo > a/other/extra", "rm a/other/l", "chown 5 a/other"])
    func `what another program has changed in the earlier version is not taken over`(damage: String) throws {
        let store = try TestStore()
        let root = try directory(of: imported(Self.tree, into: store), in: store)
        let tick =
            "touch \(store.root)/t; until [ -n \"$(find \(store.root)/t -newercc .)\" ]; do touch \(store.root)/t; done"
        shell("cd \(root); \(tick); \(damage)")
        let new = try imported("echo new > a/b/f", into: store)
        try supersede(by: new, in: store)
        expectSame(try store.dump(new), treeDump(store.root + "/in"))
    }

    @Test(arguments: ["mount", "trim", "restart", "power failure"])
    func `the many new files of an archive become no loose ones before their first mount`(next: String) async throws {
        let (source, store) = (try TestStore(), try TestStore())
        // These are also the names of staged files.
        let chain = try source.layer("mkdir b0; for i in $(seq 0 1100); do echo file $i > b0/$i; done")
        let layer = try await store.archives.importLayer(tar: Bytes(try source.exported(chain.layers[0].id)))
        #expect(output("find \(store.snapshots.root)/files -type f") == "" && store.storedFiles == 1_101)
        if next == "trim" { try store.snapshots.trim() }
        if next == "power failure" {
            shell(
                "cd \(store.snapshots.root); setfattr -x \(UserNamespace.attributePrefix)state unpacked/*; echo 1 > boot"
            )
        }
        let snapshots =
            ["mount", "trim"].contains(next) ? store.snapshots : try SnapshotStore(root: store.snapshots.root)
        let view = try snapshots.view(of: LayerChain([layer]), chargedTo: nil)
        defer { view.release() }
        expectSame(
            output("cd \(view.path); grep -r . | sort"),
            output("for i in $(seq 0 1100); do echo b0/$i:file $i; done | sort"))
        try snapshots.trim()
        #expect(store.storedFiles == 1_101)
    }

    @Test func `a loose file with a newer ctime counts as changed, as the move may hide a write`() throws {
        let store = try TestStore()
        let layer = try store.deduplicated("echo 1 > a")
        let verifier = LayerVerifier(of: store.snapshots)
        #expect(try !verifier.hasChangedFiles(layer, since: .max))
        #expect(try verifier.hasChangedFiles(layer, since: 1))
    }

    @Test func `a reboot needs no search for torn files, unless one was written after the last trim`() async throws {
        let store = try TestStore()
        let (recovery, boot) = (
            CrashRecovery(root: store.snapshots.root, disk: .system), store.snapshots.root + "/boot"
        )
        _ = try imported("echo 1 > a", into: store)
        #expect(try readFile(boot) == Durability.bootID)
        try store.snapshots.trim()
        while try readFile(boot) != Durability.cleanMark { await Task.yield() }
        #expect(try !recovery.findsUnfinishedLayers())
        let restarted = try SnapshotStore(root: store.snapshots.root)
        #expect(try readFile(boot) == Durability.cleanMark)
        shell("echo 2 > \(store.root)/in/a")
        _ = try restarted.importDirectory(store.root + "/in")
        #expect(try readFile(boot) == Durability.bootID)
    }
}
