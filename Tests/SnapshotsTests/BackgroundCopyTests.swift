internal import ClusterModel
internal import ContentStore
internal import Dispatch
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Tasks
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Large copies, whose files are written after the commit.
@Suite struct BackgroundCopyTests {
    /// Copies `/d` of a large layer, next to files that pass through the mount.
    private final class Copy: Sendable {
        let store: TestStore
        let source: LayerChain
        private let paused = DispatchGroup()
        private let isPaused = Mutex(false)

        init(disk: DiskCalls = .system) throws {
            store = try TestStore(disk: disk)
            source = try store.layer(
                """
                mkdir -p d/in/empty; cd d; for n in $(seq 40); do seq $n > in/f$n; done
                truncate -s \(BackgroundCopy.costMin) sparse; head -c 300000 /dev/urandom > big
                ln -s big link; chown -h 3:4 link in in/f2; chmod 6750 in/f2
                """)
        }

        deinit { finish() }

        var sourceID: Digest { source.layers[0].id }

        /// Makes copies stop before their first file, until `resume`.
        func pause() {
            isPaused.withLock { $0 = true }
            paused.enter()
        }

        func resume() { if isPaused.withLock({ exchange(&$0, with: false) }) { paused.leave() } }

        func finish() {
            resume()
            store.snapshots.waitForBackgroundCopies()
        }

        func commit(
            to name: String = "x", over chain: LayerChain = .scratch, fitsQuota: Bool = true, hasSpace: Bool = true
        ) throws -> LayerDescriptor {
            let work = try store.snapshots.prepare(over: chain)
            shell(
                """
                cd \(work.path); rm -rf \(name); cp -a --attributes-only \(store.snapshots.contentPath(of: sourceID))/d t
                find t -mindepth 1 -delete; touch -r \(store.snapshots.contentPath(of: sourceID))/d t; mv t \(name)
                echo own > own; touch -d @5 own; ln -f own twin
                """)
            var plan = DirectoryCopyPlan(copying: Array("d".utf8), in: try store.snapshots.tree(of: source)) { _ in }
            let isAdded = plan.add(Array("d".utf8), as: Array(name.utf8))
            try #require(isAdded)
            var copied = CopiedContents()
            copied.deferred = DirectoryCopy(plan, in: store.snapshots, fitsQuota: fitsQuota) { [paused] _ in
                paused.wait(timeout: .now() + 60) == .success && hasSpace
            }
            return try #require(try store.snapshots.commit(work, knowing: copied))
        }

        /// Opens the state that a crash would leave now, after `script` has run in the directory of the layers.
        func crashed(
            _ script: String = "true", onFailedCopy: @escaping @Sendable (Digest, String) -> Void = { _, _ in }
        ) throws -> SnapshotStore {
            let (from, to) = (store.snapshots.root, store.root + "/crashed")
            shell("mkdir -p \(to); cp -a \(from)/format \(from)/layers \(to); cd \(to)/layers; \(script)")
            return try SnapshotStore(root: to, onFailedCopy: onFailedCopy)
        }
    }

    @Test func `a copy in the background gives the same layer and archive as one before the commit`() throws {
        let copy = try Copy()
        let expected = try copy.commit(fitsQuota: false)
        #expect(!copy.store.snapshots.isIncomplete(expected.id))
        let archive = Digest.of(try copy.store.exported(expected.id))
        try copy.store.snapshots.remove(expected.id)

        copy.pause()
        let layer = try copy.commit().id
        #expect(layer == expected.id)
        #expect(Digest.of(try copy.store.exported(layer)) == archive)
        #expect(try SnapshotStore(reading: copy.store.snapshots.root).isIncomplete(layer))
        #expect(copy.store.snapshots.isPinned(copy.sourceID) && copy.store.snapshots.isPinned(layer))
        #expect(try copy.commit().id == layer)
        copy.finish()
        #expect(try copy.store.inspector.verify(layer) == [] && copy.store.snapshots.unsyncedLayers() == [])
        #expect(!copy.store.snapshots.isPinned(copy.sourceID) && !copy.store.snapshots.isPinned(layer))
    }

    @Test(arguments: ["view", "prepare", "verify", "inspect", "pull", "size"])
    func `a reader sees all files`(reader: String) async throws {
        let (copy, peer) = (try Copy(), try TestStore())
        copy.pause()
        let layer = try copy.commit()
        let (store, chain) = (copy.store, LayerChain([layer]))
        // The delay only gives a reader that does not wait the time to fail.
        DispatchQueue.global().asyncAfter(deadline: .now() + .milliseconds(300)) { copy.resume() }
        guard reader != "pull" else {
            _ = try await transfer(layer.id, from: store.snapshots, to: peer.puller)
            #expect(try peer.inspector.verify(layer.id) == [])
            return
        }
        try await BlockingThread.run {
            switch reader {
            case "view": #expect(try store.scanned(chain) == store.merged(chain))
            case "prepare": _ = try store.layer(over: chain, "test -s x/in/f40 -a -s x/big")
            case "verify": try LayerVerifier(of: store.snapshots).verify(layer.id)
            case "inspect": #expect(try store.inspector.verify(layer.id) == [])
            default: #expect(store.snapshots.diskBytes(of: layer.id) > 300_000)
            }
        }
    }

    @Test(arguments: ["true", "cd $L/fs/x; mkdir -p in; : > big; echo torn > in/f3; ln -s wrong link"])
    func `an interrupted copy is completed at the next start`(torn: String) throws {
        let copy = try Copy()
        copy.pause()
        let layer = try copy.commit().id
        let store = try copy.crashed("L=\(layer.hex); \(torn)")
        #expect(try LayerInspector(of: store).verify(layer) == [])
    }

    @Test(arguments: ["rm -r $S", "echo other > $S/fs/d/in/f3"])
    func `an interrupted copy whose source is lost is not used`(damage: String) throws {
        let copy = try Copy()
        copy.pause()
        let layer = try copy.commit().id
        let reported = Mutex<[Digest]>([])
        let store = try copy.crashed("S=\(copy.sourceID.hex); \(damage)") { layer, _ in
            reported.withLock { $0.append(layer) }
        }
        #expect(try !store.contains(layer) && store.partialPulls.list().isEmpty)
        #expect(reported.withLock { $0 } == [layer])
    }

    @Test func `an interrupted copy is dropped if it would fill the disk`() throws {
        let copy = try Copy()
        copy.pause()
        let layer = try copy.commit().id
        shell("mkdir \(copy.store.root)/crashed; mount -t tmpfs -o size=4m tmpfs \(copy.store.root)/crashed")
        let store = try copy.crashed()
        #expect(!store.contains(layer) && store.contains(copy.sourceID))
    }

    @Test func `the marker is durable before the commit returns, and stays until the files are`() throws {
        let journal = DiskJournal()
        let copy = try Copy(disk: journal.calls)
        copy.pause()
        _ = try copy.commit()
        #expect(journal.renames == 2 && journal.marksTaken == 0 && journal.unsafeNames == [])
        copy.finish()
        #expect(journal.marksTaken == 1 && journal.violations == [])
    }

    @Test func `a failed copy removes its layer, and the next attempt reports the error`() throws {
        let copy = try Copy()
        let layer = try copy.commit(hasSpace: false)
        #expect(throws: (any Error).self) { try copy.store.snapshots.view(of: LayerChain([layer])) }
        copy.finish()
        #expect(!copy.store.snapshots.contains(layer.id) && !copy.store.snapshots.isPinned(copy.sourceID))
        #expect(throws: SnapshotError.self) { try copy.commit(hasSpace: false) }
        #expect(try copy.commit() == layer && copy.store.inspector.verify(layer.id) == [])
    }

    @Test func `a copy that replaces a directory is compared with it before the commit`() throws {
        let copy = try Copy()
        let lower = try copy.store.layer(over: LayerChain([copy.commit()]), "echo new > x/in/f1; echo old > x/old")
        let layer = try copy.commit(over: lower)
        #expect(try copy.store.inspector.verify(layer.id) == [])
        #expect(try copy.store.snapshots.manifest(of: layer.id).entry(at: Array("x/big".utf8)) == nil)
    }
}
