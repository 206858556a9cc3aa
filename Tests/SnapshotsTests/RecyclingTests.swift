internal import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// A new version of a build context reuses the files of the old one, and equals a layer that is made without them.
@Suite struct RecyclingTests {
    private static let first = """
        mkdir d to-file to-link gone; for i in $(seq 40); do seq $i 900 > d/$i; done; : > empty
        head -c 3000000 /dev/urandom > large; ln -s large link; echo 1 | tee to-file/f to-link/f gone/f > to-directory
        """
    /// Files are replaced, and never written in place.
    private static let second = """
        rm -r to-* gone link d/1 d/2; echo 2 > to-file; ln -s d to-link; mkdir to-directory; ln -s empty link
        seq 2 900 | tr 1 2 > d/2; chmod 500 d/3; chown 7:7 d/4 d; find . -exec touch -h -d @1700000000.5 {} +
        """

    private static func inode(_ path: String, of layer: Digest, in store: TestStore) throws -> ino_t {
        try #require(stat.of(store.snapshots.contentPath(of: layer) + "/" + path)).st_ino
    }

    @Test func `an import keeps the directories of a recycled layer, and nothing that the context lacks`() throws {
        let (store, other) = (try TestStore(), try TestStore())
        let context = store.root + "/context"
        shell("mkdir \(context); cd \(context); \(Self.first)")
        let old = try store.snapshots.importDirectory(context).layer.id
        let directory = try FileDescriptor.directory(store.snapshots.contentPath(of: old) + "/d")
        let recycled = try RecycledLayer(old, from: store.snapshots)
        shell("touch \(recycled.contentPath)/d/stray; cd \(context); \(Self.second)")
        let new = try store.snapshots.importDirectory(context, recycled: recycled)
        #expect(try store.snapshots.list() == [new.layer.id] && store.inspector.verify(new.layer.id).isEmpty)
        #expect(try Self.inode("d", of: new.layer.id, in: store) == directory.status?.st_ino && new.filesRead == 2)
        #expect(try other.snapshots.importDirectory(context).layer == new.layer)
    }

    @Test func `a pinned or missing layer is not recycled`() throws {
        let store = try TestStore()
        let layer = try store.layer("echo 1 > file").layers[0].id
        try store.snapshots.pin([layer])
        #expect(throws: SnapshotError.self) { try RecycledLayer(layer, from: store.snapshots) }
        #expect(throws: SnapshotError.self) { try RecycledLayer(Digest.of([0]), from: store.snapshots) }
        #expect(try store.inspector.verify(layer).isEmpty)
    }

    @Test func `a pull reuses only intact files that no other tree links to`() async throws {
        let (holder, store) = (try TestStore(), try TestStore())
        let puller = LayerPuller(into: store.snapshots) { try? RecycledLayer($0, from: store.snapshots) }
        let (context, shared) = (holder.root + "/context", store.root + "/shared")
        shell("mkdir \(context); cd \(context); \(Self.first)")
        let old = try holder.snapshots.importDirectory(context).layer.id
        _ = try await transfer(old, from: holder.snapshots, to: puller)
        let path = store.snapshots.contentPath(of: old)
        // An open file keeps its inode number from being given to a new one.
        let large = try FileDescriptor.file(path + "/large", O_RDONLY)
        shell("cd \(path); ln d/5 \(shared); printf x | dd of=d/6 conv=notrunc status=none; touch d/stray")
        let time = stat.of(shared)?.st_mtim.tv_sec
        shell("cd \(context); \(Self.second)")
        let new = try holder.snapshots.importDirectory(context).layer.id
        #expect(try await transfer(new, from: holder.snapshots, to: puller).bytes < 20_000)
        #expect(try store.snapshots.list() == [new] && store.inspector.verify(new).isEmpty)
        #expect(try Self.inode("large", of: new, in: store) == large.status?.st_ino)
        #expect(stat.of(shared)?.st_mtim.tv_sec == time)
    }

    /// Reuse would lose a large delta base, or leave an attribute or a hard link behind.
    @Test(arguments: [
        ("", "rm large; head -c 3000000 /dev/urandom > large"),
        ("setfattr -n user.old large", "setfattr -x user.old large"),
        ("ln d/5 twin", "rm twin"),
    ])
    func `a pull keeps a layer that it cannot reuse well`(before: String, after: String) async throws {
        let (holder, store) = (try TestStore(), try TestStore())
        let puller = LayerPuller(into: store.snapshots) { try? RecycledLayer($0, from: store.snapshots) }
        for script in [Self.first + "\n" + before, after] {
            shell("mkdir -p \(holder.root)/context; cd \(holder.root)/context; \(script)")
            let layer = try holder.snapshots.importDirectory(holder.root + "/context").layer.id
            _ = try await transfer(layer, from: holder.snapshots, to: puller)
        }
        #expect(try store.snapshots.list().map { try store.inspector.verify($0).count } == [0, 0])
    }
}
