import ClusterModel
import OCI
import Testing
import Transfer

/// Which concurrent writes to a cache mount can be merged.
@Suite struct MountConflictTests {
    /// File contents by path; a path that ends in a slash is an empty directory.
    typealias Files = [String: String]

    private struct Directory {
        let writer: UInt64
        var replica = MountReplica()
        var files = Files()

        mutating func write(_ files: Files, at time: UInt64, modified: Int64 = 0, unfinished: [String] = []) throws {
            var entries: Set = [LayerEntry(path: [], mode: 0o755, kind: .directory(isOpaque: false))]
            for (name, text) in files {
                var path = Array(name.utf8)
                if !name.hasSuffix("/") {
                    let kind = LayerEntry.Kind.file(size: Int64(text.utf8.count), content: Self.content(text))
                    entries.insert(
                        LayerEntry(path: path, mode: 0o644, modified: FileTime(seconds: modified), kind: kind))
                }
                while !path.isEmpty {
                    path = LayerEntry.parent(of: path)
                    entries.insert(LayerEntry(path: path, mode: 0o755, kind: .directory(isOpaque: false)))
                }
            }
            _ = replica.record(
                try LayerManifest(entries: Array(entries)),
                at: replica.vector.nextStamp(writer: writer, unixMilliseconds: time),
                unfinished: Set(unfinished.map { Array($0.utf8) }),
                read: { files[String(decoding: $0.path, as: UTF8.self)].map { Array($0.utf8) } })
            self.files = files
        }

        static func content(_ text: String) -> ChunkedContent { .init(whole: Digest.of(Array(text.utf8))) }

        /// The replica as another node reads it.
        var transferred: MountReplica {
            get throws { try MountReplica(LayerManifest(entries: replica.entries), index: replica.encodedIndex) }
        }

        func conflict(with other: Directory) throws -> String? {
            let theirs = try other.transferred
            return replica.writes(unseenBy: theirs.vector).conflict(with: theirs.writes(unseenBy: replica.vector))
                .map { String(decoding: $0, as: UTF8.self) }
        }

        mutating func merge(_ other: Directory, texts: [ChunkedContent: String]) throws {
            replica = replica.merging(try other.transferred)
            files = [:]
            for entry in replica.entries {
                guard case .file(_, let content) = entry.kind else { continue }
                files[String(decoding: entry.path, as: UTF8.self)] = texts[content]
            }
        }
    }

    /// Two concurrent changes of one state; nil deletes a path.
    struct Case: CustomTestStringConvertible {
        let testDescription: String
        let base: Files
        let first: [String: String?]
        let second: [String: String?]

        init(_ name: String, _ base: Files, _ first: [String: String?], _ second: [String: String?]) {
            (testDescription, self.base, self.first, self.second) = (name, base, first, second)
        }
    }

    private func conflict(in change: Case) throws -> String? {
        var (a, b) = (Directory(writer: 1), Directory(writer: 2))
        try a.write(change.base, at: 1)
        b.replica = try a.transferred
        func applying(_ changes: [String: String?]) -> Files {
            changes.reduce(into: change.base) { $0[$1.key] = $1.value }
        }
        try a.write(applying(change.first), at: 10)
        try b.write(applying(change.second), at: 20)
        #expect(try a.conflict(with: b) == b.conflict(with: a))
        return try a.conflict(with: b)
    }

    private static let (one, two) = (String(repeating: "1a", count: 20), String(repeating: "2b", count: 20))

    /// The layouts are those that Git 2.39, SQLite 3.40 and Cargo 1.95 leave in a mount.
    static let conflicting = [
        Case("two new shallow clones", [:], ["g/shallow": "a", "g/refs/1": "a"], ["g/shallow": "b", "g/refs/2": "b"]),
        Case("a deepened clone and a new reference", ["g/shallow": "a"], ["g/shallow": "c"], ["g/refs/tags/2": "b"]),
        Case("a database and its write-ahead log", ["d/db": "a"], ["d/db": "b"], ["d/db-wal": "c"]),
        Case("a database that is named after a hash", ["\(one).db": "a"], ["\(one).db": "b"], ["\(one).db-wal": "c"]),
        Case("a deleted and a changed file", ["f": "a"], ["f": nil], ["f": "b"]),
        Case(
            "a deleted tree and a new file in it", ["t/a": "a", "t/u/b": "b"], ["t/a": nil, "t/u/b": nil],
            ["t/u/c": "c"]),
        Case("a file and a directory", [:], ["p": "a"], ["p/q": "b"]),
        Case(
            "one file and two successors", ["index.0": "a"], ["index.0": nil, "index.a": "b"],
            ["index.0": nil, "index.b": "c"]),
        Case("equal increments of a number", ["n": "1"], ["n": "2"], ["n": "2"]),
        Case("a lock directory and a change beside it", ["data": "a"], ["lock/": ""], ["data": "b"]),
        Case(
            "an index of files with digests", ["index": "a", "1a/\(one)": "a"], ["index": "a b"],
            ["index": "a c", "2b/\(two)": "c"]),
        Case("a list that is named after a hash", [one: "a"], [one: "a b"], [one: "a c"]),
        Case("two new lists of one name", [:], ["state/\(one).json": "[1]"], ["state/\(one).json": "[2]"]),
        Case("a number beside a file that is named after a hash", ["n": "1", one: "a"], ["n": "2"], ["n": "2"]),
        Case(
            "one crate from two sources", [:], ["deps/liba-0123456789abcdef.rlib": "a"],
            ["deps/liba-0123456789abcdef.rlib": "b"]),
    ]

    /// The layouts are those of Go 1.26, ccache 4.7, npm 10.8 and uv 0.13.
    static let mergeable = [
        Case("different new files", ["a": "a"], ["b": "b", "d/x": "x"], ["c": "c", "d/y": "y"]),
        Case("equal new files and directories", [:], ["a.jar": "a", "e/": ""], ["a.jar": "a", "e/": ""]),
        Case("rewrites in different directories", ["a/db": "a", "b/db": "b"], ["a/db": "c"], ["b/db": "d"]),
        Case("files with digests and no shards", [:], [one: "a"], [one: "a", two: "b"]),
        Case("a deletion beside a new file", ["old": "a"], ["old": nil], ["new": "b"]),
        Case(
            "Go's actions, which contain a time", ["trim.txt": "1", "1a/\(one)-d": "x"],
            ["2b/\(two)-a": "v1 1", "trim.txt": "2"], ["2b/\(two)-a": "v1 2", "trim.txt": "3", "1a/\(one)-d": nil]),
        Case(
            "ccache's statistics and inode cache",
            ["1/a/\(one)R": "x", "1/stats": "0\n1\n", "tmp/inode-cache-64.v2": "a"],
            ["1/stats": "0\n2\n", "tmp/inode-cache-64.v2": "b"],
            ["1/stats": "1\n1\n", "tmp/inode-cache-64.v2": "c", "2/b/\(two)M": "y"]),
        Case(
            "npm's index and logs", ["index-v5/1a/\(one)": "a", "_logs/1.log": "a"],
            ["index-v5/1a/\(one)": "a b", "_logs/1.log": "a b"], ["index-v5/1a/\(one)": "a c", "_logs/2.log": "b"]),
        Case(
            "uv's index pages", ["simple-v16/pypi/six.rkyv": "a"], ["simple-v16/pypi/six.rkyv": "b"],
            ["simple-v16/pypi/six.rkyv": "c", "wheels-v5/pypi/six/1.http": "d"]),
    ]

    @Test(arguments: conflicting)
    func `changes to files that belong together conflict`(change: Case) throws {
        #expect(try conflict(in: change) != nil)
    }

    @Test(arguments: mergeable)
    func `independent changes and content-addressed caches merge`(change: Case) throws {
        #expect(try conflict(in: change) == nil)
    }

    @Test func `a new time does not undo an earlier concurrent change`() throws {
        var (a, b) = (Directory(writer: 1), Directory(writer: 2))
        try a.write(["f": "old"], at: 1)
        b.replica = a.replica
        try a.write(["f": "new"], at: 10)
        try b.write(["f": "old"], at: 20, modified: 20)
        #expect(try a.conflict(with: b) == nil)
        try b.merge(a, texts: [Directory.content("new"): "new"])
        #expect(b.files == ["f": "new"])
    }

    @Test(arguments: [true, false])
    func `a file that grows counts as new only if it was unfinished`(isUnfinished: Bool) throws {
        var (a, b) = (Directory(writer: 1), Directory(writer: 2))
        try a.write(["download": "half"], at: 1)
        try a.write(["download": "half and half"], at: 2, unfinished: isUnfinished ? ["download"] : [])
        try b.write(["other": "b"], at: 3)
        #expect(try a.conflict(with: b) == (isUnfinished ? nil : "other"))
    }

    @Test func `only small files and their directories are removed as locks`() throws {
        var directory = Directory(writer: 1)
        let large = String(repeating: "x", count: 300)
        try directory.write(["lock/pid": "7", "moved/large": large, "kept": "a"], at: 1)
        let paths = Set(["lock", "lock/pid", "moved", "moved/large"].map { Array($0.utf8) })
        let stamp = directory.replica.vector.nextStamp(writer: 1, unixMilliseconds: 2)
        #expect(try directory.replica.removeLocks(among: paths, at: stamp))
        #expect(directory.replica.entries.map(\.displayPath) == ["/", "/kept", "/moved", "/moved/large"])
    }

    /// Each transaction appends to the log of one store, and adds a file that the log names.
    @Test(arguments: UInt64(0)..<200)
    func `commits that are checked against all replicas lose no write, and always merge`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        var nodes = (1...3).map { Directory(writer: $0) }
        var (texts, committed) = ([ChunkedContent: String](), [String: [String]]())
        func merge(_ own: Int, _ other: Int) throws {
            try #require(try nodes[own].conflict(with: nodes[other]) == nil)
            let source = nodes[other]
            try nodes[own].merge(source, texts: texts)
        }
        for number in 1...60 {
            let own = Int.random(in: 0..<3, using: &random)
            if Bool.random(using: &random) { try merge(own, .random(in: 0..<3, using: &random)) }
            let store = "s\(Int.random(in: 0..<4, using: &random))"
            var (draft, files) = (nodes[own], nodes[own].files)
            (files["\(store)/log"], files["\(store)/items/i\(number)"]) = (
                (files["\(store)/log"] ?? "") + " i\(number)", "i"
            )
            for text in files.values { texts[Directory.content(text)] = text }
            try draft.write(files, at: .random(in: 0..<100, using: &random))
            guard try nodes.allSatisfy({ try draft.conflict(with: $0) == nil }) else { continue }
            nodes[own] = draft
            committed[store, default: []].append("i\(number)")
        }
        for (own, other) in [(0, 1), (0, 2), (1, 0), (2, 0)] { try merge(own, other) }
        #expect(committed.values.joined().count > 10)
        for node in nodes {
            for (store, items) in committed {
                #expect(node.files["\(store)/log"] == items.map { " " + $0 }.joined())
                #expect(items.allSatisfy { node.files["\(store)/items/\($0)"] != nil })
            }
        }
    }
}
