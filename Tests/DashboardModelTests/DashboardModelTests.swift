internal import ClusterModel
internal import DashboardModel
internal import Foundation
internal import Interfaces
internal import OCI
internal import Testing

@Suite struct DashboardModelTests {
    private func lines(_ table: ItemTable, since cursor: ItemTable.Cursor? = nil) -> [String] {
        (table.changes(since: cursor)?.lines ?? []).map { String(decoding: $0, as: UTF8.self) }.sorted()
    }

    @Test func `a viewer gets only the builds of its scope, also through another node`() throws {
        let scopes = try ["", "shop", "shop/pr-7", "bank"].map { try #require(CacheScope($0)) }
        let timelines = scopes.enumerated().map { index, scope in
            var summary = BuildTimeline.Summary(reference: "\(index)", name: "", started: 1)
            summary.scope = scope
            return BuildTimeline(summary, steps: [])
        }
        var (tracker, table, copy) = (TimelineTracker(), ItemTable(number: 1), ItemTable(number: 2))
        tracker.show(timelines, in: &table)
        let lines = try #require(table.changes(since: nil)).lines
        copy.merge(ArraySlice(lines.joined(separator: [10])), bytesAvailable: ItemTable.bytesMax)
        func keys(_ changes: ItemTable.Changes?, _ viewer: BuildViewer) -> [String] {
            (changes?.lines(for: viewer) ?? []).map { String(decoding: $0.prefix(3), as: UTF8.self) }.sorted()
        }
        let (all, cursor) = (copy.changes(since: nil), table.cursor)
        #expect(keys(all, .unrestricted) == ["b/0", "b/1", "b/2", "b/3"])
        #expect(keys(all, BuildViewer(scopes[1])) == ["b/1", "b/2"])
        #expect(keys(all, BuildViewer(.root, includesDescendants: false)) == ["b/0"])
        tracker.show([], in: &table)
        #expect(keys(table.changes(since: cursor), BuildViewer(scopes[3])) == ["b/3"])
    }

    @Test func `a scoped viewer gets the members and their health, but no transfers`() throws {
        let changes = ItemTable.Changes(["m/1", "n", "d", "t/1", "b/root"].map { ItemLine($0).bytes })
        let seen = changes.lines(for: BuildViewer(try #require(CacheScope("shop"))))
        #expect(seen.map { String(decoding: $0, as: UTF8.self) } == ["m/1\t{}", "n\t{}"])
    }

    @Test func `builds have the names that buildx gives them, without credentials`() {
        let rows: [(attributes: [String: String], directory: String, name: String)] = [
            (["filename": "Dockerfile"], "shop", "shop"), (["target": "test"], "shop", "shop (test)"),
            (["filename": "Dockerfile.dev"], "shop", "shop/Dockerfile.dev"),
            (["vcs:localdir:context": ".", "vcs:localdir:dockerfile": "docker"], "shop", "shop/docker"),
            (["vcs:localdir:context": "services/api", "target": "test"], "api", "services/api (test)"),
            (["build-arg:BUILDKIT_BUILD_NAME": "nightly", "target": "test"], "shop", "nightly"),
            (["context": "https://me:pw@git.example/shop.git#main"], "", "https://xxxxx@git.example/shop.git#main"),
            (["context": "http://buildkit-session/abc", "target": "test"], "", "test"), ([:], "", "app:1"),
        ]
        for row in rows { #expect(BuildName.of(row.attributes, directory: row.directory, image: "app:1") == row.name) }
    }

    @Test(arguments: UInt64(0)..<8) func `a reader's table converges after any number of changes`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        var (table, copy) = (ItemTable(number: 1), ItemTable(number: 2))
        var cursor: ItemTable.Cursor?
        var wholes = 0
        for changes in [1, 0, 10, 300, 3 * ItemTable.changesMax, 7] {
            for _ in 0..<changes {
                let key = "k\(random.next() % 200)"
                if random.next() % 4 == 0 {
                    table.remove(key)
                } else {
                    table.set(Array("\(key)\t\(random.next())".utf8), for: key)
                }
            }
            if let update = table.changes(since: cursor) {
                if update.isReset { (copy, wholes) = (ItemTable(number: 2), wholes + 1) }
                copy.merge(ArraySlice(update.lines.joined(separator: [10])), bytesAvailable: ItemTable.bytesMax)
            }
            cursor = table.cursor
            #expect(lines(copy) == lines(table) && copy.bytes == table.bytes)
        }
        // One reset at the start, and one after the reader fell behind.
        #expect(wholes == 2)
    }

    @Test func `a peer can neither forge another node's lines nor exceed the size limits`() {
        var table = ItemTable(number: 1)
        table.merge(
            ArraySlice("@ other whole\t{}\nno tab\na\t{}\rb\t{}\nc\t{}\nd\t{\"long\":1}\n".utf8), bytesAvailable: 10)
        #expect(lines(table) == ["c\t{}"])
        let many = (0..<ItemTable.linesMax + 9).map { "\($0)\t{}\n" }.joined()
        table.merge(ArraySlice(many.utf8), bytesAvailable: ItemTable.bytesMax)
        #expect(table.changes(since: nil)?.lines.count == ItemTable.linesMax)
    }

    @Test(arguments: [2, 1_000]) func `a table that is full of steps still accepts builds`(size: Int) {
        var table = ItemTable(number: 1)
        let line = [UInt8](repeating: 65, count: size)
        var count = 0
        while table.set(line, for: "@guest s/\(count)/x") { count += 1 }
        let build = table.set(line, for: "@bank b/late")
        let step = table.set(line, for: "s/0/late")
        table.remove("@guest s/0/x")
        let replacement = table.set(line, for: "s/0/late")
        #expect(count > 5_000 && build && !step && replacement)
    }

    @Test func `control characters and long text in an item are encoded as one bounded line of JSON`() throws {
        var line = ItemLine("k")
        line.add("name", "\"\\\n\r\t\u{0}</script>" + String(repeating: "ü", count: 1_000))
        line.add("time", seconds: .nan)
        let object = try JSONDecoder().decode([String: String].self, from: Data(line.bytes.dropFirst(2)))
        #expect(object["name"]?.hasPrefix("\"\\\n   </script>üü") == true && object.count == 1)
        #expect(line.bytes.count < 450 && !line.bytes.dropFirst(2).contains { $0 < 0x20 })
    }

    @Test func `each change of a step emits one line, and a removed build leaves no lines`() {
        let progress = VertexProgress(digest: Digest.of([1]), inputs: [], name: "RUN make")
        var timeline = BuildTimeline(
            BuildTimeline.Summary(reference: "x", name: "", started: 0),
            steps: [StepTimeline(progress, kind: .run, report: nil, activity: StepActivity())])
        var (timelines, table) = (TimelineTracker(), ItemTable(number: 1))
        timelines.show([timeline], in: &table)
        let changes: [(state: String, change: (inout StepTimeline) -> Void)] = [
            ("queued", { ($0.activity.build, $0.activity.queued) = ("x", 1) }), ("running", { $0.activity.ran = 2 }),
            ("following", { $0.activity.build = "y" }),
            ("failed", { ($0.progress.completed, $0.progress.error) = (3, "no") }),
        ]
        for (state, change) in changes {
            let cursor = table.cursor
            change(&timeline.steps[0])
            timelines.show([timeline], in: &table)
            #expect(lines(table, since: cursor).map { $0.contains("\"state\":\"\(state)\"") } == [true])
        }
        timelines.show([], in: &table)
        #expect(table.bytes == 0)
    }

    @Test func `only the most recent pulls are kept`() {
        var pulls = RecentPulls()
        for number in 1...100 { pulls.add(1, from: PeerID(rawValue: UInt64(number)), at: 0) }
        #expect(pulls.pulls.map(\.number) == Array(101 - RecentPulls.pullsMax...100))
    }
}
