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

/// At any moment of a power failure, no name refers to unsynced content, and acknowledged data stays stored.
@Suite struct PowerCutTests {
    private static let few = "mkdir d; echo 1 > d/a; ln d/a d/b; ln -s a d/l; head -c 300000 /dev/urandom > big"
    /// More files than are synced individually.
    private static let many = "mkdir d; for i in $(seq 40); do echo $i > d/f$i; done"

    @Test(arguments: [few, many])
    func `a committed layer is synced before it is named, and its name before the commit returns`(
        script: String
    ) throws {
        let journal = DiskJournal()
        let store = try TestStore(disk: journal.calls)
        let chain = try store.layer(script)
        let next = try store.layer(over: chain, "rm -r d; echo 2 > other")
        #expect(next.layers.count == 2 && journal.renames == 2)
        #expect(journal.violations == [] && journal.unsafeNames == [])
    }

    @Test(arguments: [few, many])
    func `an imported layer is synced before it is named`(script: String) async throws {
        let journal = DiskJournal()
        let (source, store) = (try TestStore(), try TestStore(disk: journal.calls))
        let layer = try source.layer(script).layers[0].id
        _ = try await store.archives.importLayer(tar: Bytes(try source.exported(layer)))
        #expect(store.snapshots.contains(layer) && journal.renames == 1)
        #expect(journal.violations == [] && journal.unsafeNames == [])
        shell("mkdir \(store.root)/context; cd \(store.root)/context; \(script)")
        _ = try store.snapshots.importDirectory(store.root + "/context")
        _ = try store.snapshots.emptyLayer()
        #expect(journal.renames == 3)
        #expect(journal.violations == [] && journal.unsafeNames == [])
    }

    /// Since Linux 5.8, syncfs(2) reports a failure once to each descriptor that was open at the time.
    @Test func `a commit detects a failed write-back that another caller has already seen`() throws {
        let opened = Mutex<Set<Int32>>([])
        var disk = DiskCalls.system
        disk.syncFileSystem = { descriptor in
            guard opened.withLock({ $0.remove(descriptor) }) != nil else { return 0 }
            errno = EIO
            return -1
        }
        let store = try TestStore(disk: disk)
        let work = try store.snapshots.prepare(over: .scratch, chargedTo: nil)
        shell("cd \(work.path); \(Self.many)")
        // The failure happens now. Other tests open and close descriptors meanwhile, but none in this store.
        let root = store.snapshots.root
        opened.withLock { $0 = Set((0..<4_096).filter { DiskJournal.path(of: $0) == root }) }
        #expect(throws: SnapshotError.self) { try store.snapshots.commit(work) }
        #expect(try store.snapshots.list().isEmpty)
    }

    @Test func `a small pulled layer is synced before it is named`() async throws {
        let journal = DiskJournal()
        let (holder, store) = (try TestStore(), try TestStore(disk: journal.calls))
        let layer = try holder.layer(Self.few).layers[0].id
        _ = try await transfer(layer, from: holder.snapshots, to: store.puller)
        #expect(store.snapshots.contains(layer) && journal.renames == 1 && journal.marksTaken == 0)
        #expect(journal.violations == [] && journal.unsafeNames == [])
    }

    @Test func `a large pulled layer has a durable marker until it is synced`() async throws {
        let journal = DiskJournal()
        let (holder, store) = (try TestStore(), try TestStore(disk: journal.calls))
        let layer = try holder.layer(Self.many).layers[0].id
        _ = try await transfer(layer, from: holder.snapshots, to: store.puller)
        #expect(store.snapshots.contains(layer))
        let deadline = ContinuousClock.now + .seconds(30)
        while try !store.snapshots.unsyncedLayers().isEmpty {
            try #require(ContinuousClock.now < deadline, "a layer was not written back")
            await Task.yield()
        }
        #expect(journal.renames == 1 && journal.marksTaken == 1)
        #expect(journal.violations == [] && journal.unsafeNames == [])
    }

    @Test func `a layer syncs the files that it shares with an unsynced one`() async throws {
        let journal = DiskJournal()
        var disk = journal.calls
        disk.syncFileSystem = { _ in -1 }
        let (holder, store) = (try TestStore(), try TestStore(disk: disk))
        _ = try await transfer(holder.layer(Self.many).layers[0].id, from: holder.snapshots, to: store.puller)
        shell("mkdir \(store.root)/in; echo 7 > \(store.root)/in/shared")
        _ = try store.snapshots.importDirectory(store.root + "/in")
        #expect(journal.renames == 2 && journal.violations == [] && store.storedFiles == 40)
    }

    @Test func `a blob is synced before it is named, and its name before the commit returns`() throws {
        let journal = DiskJournal()
        let root = TestStore.freshDirectory()
        defer { FileTree.remove(root) }
        let store = try ContentStore(root: root, disk: journal.calls)
        _ = try store.put([UInt8](repeating: 7, count: 100_000))
        #expect(journal.renames == 1)
        #expect(journal.violations == [] && journal.unsafeNames == [])
    }
}
