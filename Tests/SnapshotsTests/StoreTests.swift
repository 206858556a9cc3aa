internal import Archive
internal import ArchiveFixtures
internal import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Testing
internal import Transfer

@testable internal import LayerTransfer
@testable internal import Snapshots

@Suite struct StoreTests {
    @Test func `background removal cleans up after commits with and without changes`() throws {
        let root = TestStore.freshDirectory()
        defer { FileTree.remove(root) }
        let store = try SnapshotStore(root: root)
        store.backgroundRemover.begin()
        for number in 0..<10 {
            let work = try store.prepare(over: .scratch, chargedTo: nil)
            if number.isMultiple(of: 2) { mkdir(work.path + "/\(number)", 0o755) }
            _ = try store.commit(work)
        }
        store.backgroundRemover.finish()
        #expect(output("ls \(root)/work; ls \(root)/layers | wc -l") == "5\n")
    }

    @Test func `the merged tree of a removed layer does not stay in memory`() throws {
        let root = TestStore.freshDirectory()
        defer { FileTree.remove(root) }
        let store = try SnapshotStore(root: root)
        let work = try store.prepare(over: .scratch, chargedTo: nil)
        mkdir(work.path + "/directory", 0o755)
        let layer = try #require(try store.commit(work))
        _ = try store.tree(of: LayerChain([layer]))
        try store.remove(layer.id)
        #expect(throws: (any Error).self) { try store.tree(of: LayerChain([layer])) }
    }

    @Test func `the remains of a crash are removed at the next start`() async throws {
        let root = TestStore.freshDirectory()
        defer { FileTree.remove(root) }
        // A separate process is killed with a snapshot mounted and a layer half staged.
        await #expect(processExitsWith: .signal(SIGKILL)) { [root = root as String] in
            let store = try SnapshotStore(root: root)
            let work = try store.prepare(over: .scratch, chargedTo: nil)
            mkdir(work.path + "/kept", 0o755)
            let base = try store.commit(work)
            _ = try store.prepare(over: LayerChain(base.map { [$0] } ?? []), chargedTo: nil)
            _ = try StagedLayer(in: store, chargedTo: nil)
            kill(getpid(), SIGKILL)
        }
        #expect(try MountTable.mounts(below: root).count == 1)
        mkdir(root + "/layers/half", 0o755)
        let store = try SnapshotStore(root: root)
        #expect(try MountTable.mounts(below: root).isEmpty)
        #expect(
            output("ls \(root)/work \(root)/staging \(root)/trash | grep '^[0-9]'; ls \(root)/layers | wc -l") == "1\n")
        let kept = try store.list()
        #expect(try store.manifest(of: kept[0]).entries.map(\.displayPath) == ["/kept"])
    }

    @Test func `concurrent pulls of a layer transfer it once`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try holder.layer("head -c 3000000 /dev/urandom > big; echo 1 > small; cp big copy")
        let layer = chain.layers[0]
        let bytes = try await withThrowingTaskGroup(of: Int64.self) { group in
            for _ in 0..<4 {
                group.addTask { try await transfer(layer.id, from: holder.snapshots, to: puller.puller).bytes }
            }
            return try await group.reduce(0, +)
        }
        // Identical files are transferred once.
        #expect(bytes == 3_000_002)
        expectSame(try puller.dump(chain), try holder.dump(chain))
    }

    @Test(arguments: UInt64(0)..<40)
    func `a pull from a corrupt or failing holder stores no layer`(seed: UInt64) async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let layer = try holder.layer("head -c 600000 /dev/urandom > big; echo 1 > small").layers[0]
        await #expect(throws: PullFailure.self) {
            _ = try await transfer(layer.id, from: holder.snapshots, to: puller.puller) { message in
                var random = SplitMix64(seed: seed &+ UInt64(message.count) << 32)
                var message = message
                if seed.isMultiple(of: 4) {
                    // Drop the connection at one of the later messages.
                    return message.count > 100_000 || message.count < 4 ? nil : message
                }
                message[Int.random(in: 0..<message.count, using: &random)] ^=
                    1 << UInt8.random(in: 0..<8, using: &random)
                return message
            }
        }
        #expect(!puller.snapshots.contains(layer.id))
        #expect(output("ls \(puller.root)/store/staging") == "")
        // The next attempt succeeds.
        _ = try await transfer(layer.id, from: holder.snapshots, to: puller.puller)
        #expect(puller.snapshots.contains(layer.id))
    }

    @Test func `a pull fails if the holder lacks the layer`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        await #expect(throws: PullFailure.self) {
            _ = try await transfer(Digest.of([1]), from: holder.snapshots, to: puller.puller)
        }
    }

    @Test func `a full disk is reported and leaves no partial data`() async throws {
        let (holder, directory) = (try TestStore(), TestStore.freshDirectory())
        defer { FileTree.remove(directory) }
        let chain = try holder.layer("head -c 6000000 /dev/urandom > big")
        let archive = try holder.exported(chain.layers[0].id)
        shell("mount -t tmpfs -o size=4m tmpfs \(directory)")
        defer { shell("umount \(directory)") }
        let full = try SnapshotStore(root: directory + "/store")
        for attempt in 0..<2 {
            do {
                if attempt == 0 {
                    _ = try await LayerArchives(of: full).importLayer(tar: Bytes(archive))
                } else {
                    _ = try await transfer(chain.layers[0].id, from: holder.snapshots, to: LayerPuller(into: full))
                }
                Issue.record("it fitted")
            } catch {
                #expect("\(error)".contains("no space left"))
            }
        }
        #expect(try full.list().isEmpty)
        #expect(output("find \(directory)/store/staging \(directory)/store/pulls -mindepth 1") == "")
    }
}
