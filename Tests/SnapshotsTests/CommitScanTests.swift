internal import ClusterModel
internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// The work of a commit between a step's exit and its durable layer.
@Suite struct CommitScanTests {
    private static let large = "mkdir d; for i in $(seq 40); do head -c 220000 /dev/urandom > d/f$i; done"

    private static func store(counting syncs: Counter) throws -> TestStore {
        var disk = DiskCalls.system
        disk.syncFileSystem = { _ in
            syncs.value.add(1, ordering: .relaxed)
            return 0
        }
        return try TestStore(disk: disk)
    }

    @Test func `many new files start write-back ahead of the final sync`() async throws {
        let syncs = Counter()
        let store = try Self.store(counting: syncs)
        _ = try store.layer(Self.large)
        let deadline = ContinuousClock.now + .seconds(30)
        while syncs.value.load(ordering: .relaxed) < 2 {
            try #require(ContinuousClock.now < deadline, "write-back did not start during the scan")
            await Task.yield()
        }
    }

    @Test func `the cached manifests of similar layers share memory, and keep their differences`() throws {
        let store = try TestStore()
        let files = "for i in $(seq 1000 2100); do echo $i > $i; done"
        let manifests = try ["echo old > 1500; touch 1200a", "echo new > 1500; rm 1001; touch 0 z"].map { change in
            try store.snapshots.manifest(of: store.layer("\(files); \(change)").layers[0].id)
        }
        for manifest in manifests { #expect(try LayerManifest(entries: manifest.entries).id == manifest.id) }
        let addresses = manifests.map { manifest in
            manifest.entry(at: Array("2000".utf8))?.path.withUnsafeBytes { Int(bitPattern: $0.baseAddress) }
        }
        #expect(addresses[0] != nil && addresses[0] == addresses[1])
    }

    @Test func `reading a file for its digest keeps its access time`() throws {
        let store = try TestStore()
        let layer = try store.layer("echo 1 > a; touch -a -d @1000 a").layers[0].id
        let path = try store.stored("a", in: layer)
        let status = try #require(stat.of(path))
        #expect(status.st_atim.tv_sec == 1_000)
    }

    @Test func `directories, files and hard links keep their attributes`() throws {
        let store = try TestStore()
        let chain = try store.layer("mkdir d; echo 1 > d/a; ln d/a d/b; echo 2 > d/c; setfattr -n user.x -v 1 d d/a")
        let entries = try store.snapshots.manifest(of: chain.layers[0].id).entries
        let marked = entries.filter { entry in entry.attributes.contains { $0.name == Array("user.x".utf8) } }
        #expect(marked.map(\.displayPath) == ["/d", "/d/a", "/d/b"])
        #expect(marked.last?.kind == .hardlink(target: Array("d/a".utf8)))
    }
}
