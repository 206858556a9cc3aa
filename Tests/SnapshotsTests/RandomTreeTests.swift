internal import Archive
internal import ArchiveFixtures
internal import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Random changes in real overlay mounts, compared with `MergedTree` and after each kind of transfer.
@Suite struct RandomTreeTests {
    /// Changes a mounted tree at random, using few names so that they often collide.
    private func scramble(_ path: String, _ random: inout SplitMix64, steps: Int, actions: [Int] = Array(0..<9)) {
        func name() -> String {
            let depth = Int.random(in: 1...3, using: &random)
            return path + "/"
                + (0..<depth).map { _ in ["a", "b", "c", "a-b"].randomElement(using: &random) ?? "a" }.joined(
                    separator: "/")
        }
        for _ in 0..<steps {
            let target = name()
            switch actions[Int.random(in: actions.indices, using: &random)] {
            case 0, 1: mkdir(target, [0o755, 0o700, 0o1777].randomElement(using: &random) ?? 0o755)
            case 2, 3:
                let file = open(target, O_WRONLY | O_CREAT | O_NOFOLLOW, 0o644)
                guard file >= 0 else { continue }
                let text = "content \(Int.random(in: 0..<4, using: &random))"
                _ = write(file, text, text.utf8.count)
                var times = [timespec(tv_sec: 1_000_000_000, tv_nsec: 5), timespec(tv_sec: 1_000_000_000, tv_nsec: 5)]
                if Bool.random(using: &random) { futimens(file, &times) }
                close(file)
            case 4: FileTree.remove(target)
            case 5: rename(target, name())
            case 6: symlink(["a", "/b/c", "../c", "nowhere"].randomElement(using: &random) ?? "a", target)
            case 7: link(target, name())
            default: lchown(target, UInt32.random(in: 0..<3, using: &random), 7)
            }
        }
    }

    private func chain(
        _ store: TestStore, _ random: inout SplitMix64, over base: LayerChain, layers: Int
    ) throws -> LayerChain {
        var chain = base
        for _ in 0..<layers {
            let work = try store.snapshots.prepare(over: chain, chargedTo: nil)
            scramble(work.path, &random, steps: 25)
            if let layer = try store.snapshots.commit(work) { chain = chain.appending(layer) }
        }
        return chain
    }

    @Test(arguments: UInt64(0)..<24)
    func `MergedTree lists the same entries as the mounted overlay`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        let store = try TestStore()
        let chain = try chain(store, &random, over: .scratch, layers: 4)
        #expect(try store.merged(chain) == store.scanned(chain))
    }

    @Test(arguments: UInt64(400)..<440)
    func `a commit keeps the tree that the step saw`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        let store = try TestStore()
        var chain = try store.layer("for d in a/a a/b b/a b/b c; do mkdir -p $d; echo $d > $d/c; done")
        for _ in 0..<3 {
            let work = try store.snapshots.prepare(over: chain, chargedTo: nil)
            scramble(work.path, &random, steps: 30, actions: [0, 2, 4, 5, 5, 5, 5, 5, 7, 8])
            let seen = try TestStore.scanned(work.path)
            if let layer = try store.snapshots.commit(work) { chain = chain.appending(layer) }
            #expect(try store.scanned(chain) == seen)
        }
    }

    @Test(arguments: UInt64(500)..<516)
    func `directories made from manifests show what the steps' own show, in any order`(seed: UInt64) async throws {
        var random = SplitMix64(seed: seed)
        let (written, restored) = (try TestStore(), try TestStore())
        let base = try written.layer("for d in a/a a/b b/a c; do mkdir -p $d; echo $d > $d/c; ln $d/c $d/a; done")
        let layers = try chain(written, &random, over: base, layers: 5).layers
        for layer in layers { _ = try await transfer(layer.id, from: written.snapshots, to: restored.puller) }
        func describe(_ chain: LayerChain, in store: SnapshotStore) throws -> String {
            let view = try store.view(of: chain, chargedTo: nil)
            defer { view.release() }
            let format = "'%P %y %m %U %n %T@ %l\\n'"
            return output("cd \(view.path); { find . -printf \(format); grep -r . .; } 2>&1 | sort")
        }
        var (store, mounted) = (restored.snapshots, layers)
        for round in 0..<12 {
            for layer in layers where Bool.random(using: &random) { store.files.retire(layer.id) }
            if round % 3 == 2 { try store.trim() }
            if round % 5 == 4 { store = try SnapshotStore(root: store.root) }
            let chain = LayerChain(mounted)
            expectSame(try describe(chain, in: store), try describe(chain, in: written.snapshots))
            for layer in layers { #expect(try LayerInspector(of: store).verify(layer.id) == []) }
            mounted.removeLast(.random(in: 0...mounted.count, using: &random))
            mounted += layers.shuffled(using: &random).prefix(.random(in: 1...4, using: &random))
        }
    }

    @Test(arguments: UInt64(100)..<116)
    func `applying a diff to the lower tree gives the upper tree`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        let store = try TestStore()
        let base = try chain(store, &random, over: .scratch, layers: 1)
        let lower = try chain(store, &random, over: base, layers: 2)
        let upper = try chain(store, &random, over: base, layers: 2)
        let difference = try store.trees.diff(lower: lower, upper: upper)
        let result = try store.trees.merge([lower, difference])
        // A directory whose own metadata is unchanged keeps its time.
        func timeless(_ entries: [LayerEntry]) -> [LayerEntry] {
            entries.map { entry in
                var entry = entry
                if entry.isDirectory { entry.modified = FileTime() }
                return entry
            }
        }
        #expect(try timeless(store.scanned(result)) == timeless(store.scanned(upper)))
        #expect(try timeless(store.merged(result)) == timeless(store.merged(upper)))
        // The diff must also mount alone, where its whiteouts hide nothing.
        #expect(try store.scanned(difference) == store.merged(difference))
        let alone = try store.snapshots.prepare(over: difference, chargedTo: nil)
        #expect(output("ls -lR '\(alone.path)' 2>&1 | grep '?'") == "")
        store.snapshots.discard(alone)
        // For a chain built on the lower one, the diff is the added layers.
        let above = try chain(store, &random, over: upper, layers: 2)
        let layers = try store.trees.diff(lower: upper, upper: above)
        #expect(layers.layers.count <= above.layers.count - upper.layers.count)
        let again = try store.trees.merge([upper, layers])
        #expect(try timeless(store.scanned(again)) == timeless(store.scanned(above)))
        #expect(try store.trees.diff(lower: upper, upper: upper) == .scratch)
    }

    @Test(arguments: UInt64(200)..<212)
    func `a merge applies the changes of each tree in order`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        let store = try TestStore()
        let base = try chain(store, &random, over: .scratch, layers: 1)
        let left = try chain(store, &random, over: base, layers: 2)
        let right = try chain(store, &random, over: base, layers: 1)
        let merged = try store.trees.merge([left, right])
        // The shared layer appears twice, which `MergedTree` allows but overlayfs does not.
        let twice = LayerChain(left.layers + right.layers)
        #expect(try store.scanned(merged) == store.merged(twice))
        #expect(try store.scanned(twice) == store.merged(twice))
    }

    @Test(arguments: UInt64(300)..<308)
    func `layer ids survive archives and pulls, and content digests ignore layer boundaries`(seed: UInt64) async throws
    {
        var random = SplitMix64(seed: seed)
        let (store, other) = (try TestStore(), try TestStore())
        let chain = try chain(store, &random, over: .scratch, layers: 3)
        for layer in chain.layers {
            let archive = try store.exported(layer.id)
            #expect(try await other.archives.importLayer(tar: Bytes(archive)).id == layer.id)
            try other.snapshots.remove(layer.id)
            try other.snapshots.collectFiles()
            _ = try await transfer(layer.id, from: store.snapshots, to: other.puller)
            #expect(try other.exported(layer.id) == archive)
        }
        #expect(try other.scanned(chain) == store.scanned(chain))
        let view = try store.snapshots.view(of: chain, chargedTo: nil)
        defer { view.release() }
        let flat = LayerChain([try store.snapshots.importDirectory(view.path)])
        let everything = [ContentSelection(path: "/", followsSymlinks: false)]
        #expect(
            try store.snapshots.tree(of: flat).contentDigest(of: everything)
                == store.snapshots.tree(of: chain).contentDigest(of: everything))
    }
}
