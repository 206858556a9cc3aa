internal import ClusterModel
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Deletions and unchanged files in merges, diffs and layers; client/mergediff_test.go in BuildKit v0.33 is the
/// reference.
@Suite struct MergeDiffTests {
    private func deletions(_ store: TestStore, _ chain: LayerChain) throws -> [String] {
        let entries = try store.snapshots.manifest(of: try #require(chain.layers.last).id).entries
        #expect(!entries.contains { $0.kind == .directory(isOpaque: true) })
        return entries.filter(\.isWhiteout).map(\.displayPath)
    }

    private func names(_ store: TestStore, _ chain: LayerChain) throws -> [String] {
        #expect(try store.merged(chain) == store.scanned(chain))
        return try store.merged(chain).map { String($0.displayPath.dropFirst()) }
    }

    @Test func `a recreated directory has whiteouts for its old entries and hides nothing else`() throws {
        let store = try TestStore()
        let base = try store.layer(
            "mkdir -p d/sub/deep e; touch d/old d/kept d/sub/y d/becomes-dir e/z; mkdir d/becomes-file; touch f")
        let script =
            "rm -r d f; mkdir -p d/sub d/becomes-dir; touch d/kept d/new d/sub/n d/becomes-file; mkdir f; rm -r e; mkdir e"
        let changed = try store.layer(over: base, script)
        #expect(try deletions(store, changed) == ["/d/old", "/d/sub/deep", "/d/sub/y", "/e/z"])
        // Apply it to a base that has more entries in these directories.
        let other = try store.layer(over: base, "touch d/other d/sub/other e/other")
        let merged = try store.trees.merge([other, try store.trees.diff(lower: base, upper: changed)])
        #expect(
            try names(store, merged) == [
                "d", "d/becomes-dir", "d/becomes-file", "d/kept", "d/new", "d/other", "d/sub", "d/sub/n", "d/sub/other",
                "e", "e/other", "f",
            ])
    }

    @Test func `a diff omits files that were moved away and back, and their directories`() throws {
        let store = try TestStore()
        let base = try store.layer("mkdir a b c; echo 1 > a/f; echo 2 > b/f; echo 3 > f; ln b/f b/g")
        let upper = try store.layer(
            over: base, "mv a/f a/t; mv a/t a/f; mv f t; mv t f; chmod 644 b/g; touch a/x; rm a/x; chmod 700 c")
        let difference = try store.trees.diff(lower: base, upper: upper)
        #expect(try names(store, difference) == ["c"])
        #expect(try store.trees.diff(lower: base, upper: store.layer(over: base, "touch a")) == .scratch)
        // A directory's time does matter for the next step of a build.
        #expect(try store.layer(over: base, "touch a") != base)
        #expect(try names(store, store.trees.diff(lower: .scratch, upper: upper)).count == 7)
    }

    @Test func `the diff of a merge keeps the deletions of its upper part`() throws {
        let store = try TestStore()
        let (a, b, c) = (try store.layer("echo A > A"), try store.layer("echo B > B"), try store.layer("echo C > C"))
        let abc = try store.trees.merge([a, b, c])
        let removed = try store.layer(over: try store.trees.merge([a, store.layer("echo E > E")]), "rm A")
        let nested = try store.trees.merge([store.layer(over: abc, "echo D > D"), removed])
        let lower = try store.layer(over: store.trees.merge([a, b]), "echo D > D")
        let difference = try store.trees.diff(lower: abc, upper: store.layer(over: nested, "rm D"))
        #expect(try names(store, store.trees.merge([lower, difference])) == ["B", "E"])
    }

    @Test func `a merge beyond the overlayfs layer limit gives the same tree, on any base`() throws {
        let store = try TestStore()
        let below = try store.layer("mkdir d x; echo old > d/old; echo old > x/old; echo gone > gone")
        let gone = try store.trees.diff(lower: below, upper: store.layer(over: below, "rm gone"))
        var chains = try (0..<510).map { try store.layer("mkdir d; echo \($0) > d/\($0); ln d/\($0) last") }
        chains.insert(contentsOf: [try store.layer("echo file > x"), try store.layer("mkdir x; touch x/new")], at: 9)
        chains.insert(gone, at: 200)
        let merged = try store.trees.merge(chains)
        #expect(merged.layers.count == 4)
        let over = try store.trees.merge([below, merged])
        let expected = try store.merged(LayerChain(below.layers + chains.flatMap(\.layers)))
        #expect(try store.merged(over).map(\.path) == expected.map(\.path))
        let view = try store.snapshots.view(of: over, chargedTo: nil)
        defer { view.release() }
        let seen = output(
            "cd \(view.path); echo * x/* $(ls d | wc -l) $(cat last d/7) $(test last -ef d/509 && echo linked)")
        #expect(seen.hasPrefix("d last x x/new 511 509 7 linked"), "\(seen)")
    }

    @Test func `a merge that repeats its inputs keeps the uppermost of each layer`() throws {
        let store = try TestStore()
        let first = try store.layer("touch a")
        let both = try store.layer(over: first, "touch b")
        let merged = try store.trees.merge(Array(repeating: both, count: 10_000) + [first])
        #expect(merged.layers == [both.layers[1], both.layers[0]])
    }
}
