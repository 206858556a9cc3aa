import ClusterModel
import OCI
import Testing
import Transfer

@Suite struct MountReplicaTests {
    /// A replica whose directory is a map of file paths to contents; `=PATH` is a hard link to that file.
    private struct Node {
        let writer: UInt64
        var scope = CacheScope.root
        var replica = MountReplica()

        var files: [String: String] {
            replica.entries.reduce(into: [:]) { files, entry in
                let path = String(decoding: entry.path, as: UTF8.self)
                switch entry.kind {
                case .file(let size, _): files[path] = "\(size)"
                case .hardlink(let target): files[path] = "=" + String(decoding: target, as: UTF8.self)
                default: break
                }
            }
        }

        mutating func write(at time: UInt64, _ change: (inout [String: String]) -> Void) throws {
            var files = files
            change(&files)
            let stamp = replica.vector.nextStamp(writer: writer, unixMilliseconds: time, scope: scope)
            _ = replica.record(try tree(files), at: stamp)
        }

        /// Merges another replica through its encoded form, as nodes do.
        mutating func merge(_ other: Node) throws {
            let manifest = try LayerManifest(entries: other.replica.entries)
            replica = replica.merging(try MountReplica(manifest, index: other.replica.encodedIndex))
            _ = try LayerManifest(entries: replica.entries)
        }
    }

    /// The content of a file is a number, which is also its size.
    private static func tree(_ files: [String: String], modified: Int64 = 0) throws -> LayerManifest {
        var entries: Set = [LayerEntry(path: [], mode: 0o755, kind: .directory(isOpaque: false))]
        for (name, content) in files {
            var path = Array(name.utf8)
            let kind: LayerEntry.Kind =
                Int64(content).map { .file(size: $0, content: .init(whole: Digest.of(Array(content.utf8)))) }
                ?? .hardlink(target: Array(content.utf8.dropFirst()))
            entries.insert(LayerEntry(path: path, mode: 0o644, modified: FileTime(seconds: modified), kind: kind))
            while !path.isEmpty {
                path = LayerEntry.parent(of: path)
                entries.insert(LayerEntry(path: path, mode: 0o755, kind: .directory(isOpaque: false)))
            }
        }
        return try LayerManifest(entries: Array(entries))
    }

    /// Applies two concurrent changes to `base`, merges them in both directions and returns the files.
    ///
    /// The second change is the later one.
    private func merged(
        _ base: [String: String], _ first: [String: String], _ second: [String: String]
    ) throws -> [String: String] {
        var (a, b) = (Node(writer: 1), Node(writer: 2))
        try a.write(at: 1) { $0 = base }
        try b.merge(a)
        try a.write(at: 10) { $0 = first }
        try b.write(at: 20) { $0 = second }
        let before = a
        try a.merge(b)
        try b.merge(before)
        #expect(a.files == b.files)
        return a.files
    }

    @Test func `deleted files stay deleted after their tombstones were dropped`() throws {
        var (active, absent) = (Node(writer: 1), Node(writer: 2))
        try active.write(at: 1) { $0 = ["d/deleted": "1", "rewritten": "1", "kept": "1"] }
        try absent.merge(active)
        try active.write(at: 2) { files in
            files = ["kept": "1"]
            for number in 0..<100_000 { files["\(number)"] = "1" }
        }
        try active.write(at: 3) { $0 = ["kept": "1"] }
        try absent.write(at: 4) { ($0["d/new"], $0["rewritten"]) = ("2", "2") }
        let touch = absent.replica.vector.nextStamp(writer: 2, unixMilliseconds: 5)
        _ = absent.replica.record(try Self.tree(absent.files, modified: 5), at: touch)
        for var (node, other) in [(active, absent), (absent, active)] {
            try node.merge(other)
            try other.merge(node)
            #expect(node.files == ["d/new": "2", "rewritten": "2", "kept": "1"] && other.files == node.files)
        }
    }

    @Test func `a scope keeps its own changes, and follows its parent on all other paths`() throws {
        var (parent, child) = (Node(writer: 1), Node(writer: 2, scope: try #require(CacheScope("a"))))
        try parent.write(at: 10) { $0 = ["changed": "1", "deleted": "1", "untouched": "1"] }
        try child.merge(parent)
        try child.write(at: 20) { ($0["changed"], $0["deleted"]) = ("2", nil) }
        try parent.write(at: 30) { $0 = ["changed": "3", "deleted": "3", "untouched": "3", "new": "3"] }
        try child.merge(parent)
        #expect(child.files == ["changed": "2", "untouched": "3", "new": "3"])
    }

    @Test(arguments: [WriteStamp.writer(7, isSecret: true), 0x1234_5678_9abc_def0, 0x7075_6200_0000_0007])
    func `a secret write, or one of a node that did not track marks, is remembered after any number of writers`(
        writer: UInt64
    ) throws {
        var (first, clean) = (Node(writer: writer), Node(writer: WriteStamp.writer(0, isSecret: false)))
        try first.write(at: 1) { $0["f"] = "1" }
        try clean.write(at: 2) { $0["f"] = "2" }
        #expect(first.replica.vector.mark.isSecret && !clean.replica.vector.mark.isSecret)
        var replica = first.replica
        for id in UInt64(1)...1_050 {
            let stamp = replica.vector.nextStamp(writer: WriteStamp.writer(id, isSecret: false), unixMilliseconds: 0)
            _ = replica.record(try Self.tree(["f": "\(id + 1)"]), at: stamp)
        }
        #expect(replica.vector.mark.isSecret)
    }

    @Test func `the marks of writes survive merges and encoding, and too many become secret`() throws {
        var merged = VersionVector()
        for number in 0...UInt64(AccessMark.sourcesMax) {
            #expect(merged.mark.sources.count == number)
            var node = Node(writer: WriteStamp.writer(number, isSecret: false))
            try node.write(at: 1) { $0["f"] = "1" }
            var (replica, writer) = (node.replica, ByteWriter())
            replica.add(AccessMark(sources: [SourceID(high: number, low: 1)]))
            merged.merging(replica.vector).encode(to: &writer)
            var reader = ByteReader(writer.bytes)
            merged = try VersionVector(from: &reader)
            #expect(reader.remaining == 0 && merged.covers(replica.vector))
        }
        #expect(merged.mark == .secret)
    }

    @Test func `disjoint changes are all kept, and the later step wins every conflict`() throws {
        let base = ["both": "1", "gone": "1", "kept": "1", "x": "1", "y": "1"]
        let first = ["both": "2", "kept": "1", "x": "2", "first": "2"]
        let second = ["both": "3", "gone": "1", "kept": "1", "y": "3", "second": "3"]
        #expect(try merged(base, first, second) == ["both": "3", "kept": "1", "y": "3", "first": "2", "second": "3"])
    }

    @Test func `a new file preserves its deleted directory, but is dropped if a file replaces the directory`() throws {
        let (base, added) = (["d/e/old": "1"], ["d/e/old": "1", "d/e/new": "2"])
        #expect(try merged(base, added, [:]) == ["d/e/new": "2"])
        #expect(try merged(base, added, ["d": "3"]) == ["d": "3"])
    }

    @Test func `hard links are preserved, and keep their content when their target loses a conflict`() throws {
        let linked = ["a": "1", "b": "=a", "c": "=a"]
        #expect(try merged(["a": "1"], linked, ["a": "1", "z": "2"]) == linked.merging(["z": "2"]) { $1 })
        #expect(try merged(["a": "1"], linked, ["a": "2"]) == ["a": "2", "b": "1", "c": "=b"])
    }

    @Test(arguments: UInt64(0)..<200)
    func `replicas converge on the last write to each path despite clock skew`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        var nodes = (1...3).map { Node(writer: $0) }
        var last: [String: (stamp: WriteStamp, content: String?)] = [:]
        for number in 1...40 {
            let (own, other) = (Int.random(in: 0..<3, using: &random), Int.random(in: 0..<3, using: &random))
            if Bool.random(using: &random) { try nodes[own].merge(nodes[other]) }
            let path = "d\(Int.random(in: 0..<2, using: &random))/f\(Int.random(in: 0..<4, using: &random))"
            let content = nodes[own].files[path] != nil && Bool.random(using: &random) ? nil : "\(number)"
            let time = UInt64.random(in: 0..<100, using: &random)
            let stamp = nodes[own].replica.vector.nextStamp(writer: nodes[own].writer, unixMilliseconds: time)
            try nodes[own].write(at: time) { $0[path] = content }
            // A write supersedes everything that its replica has seen.
            try nodes[own].merge(nodes[own])
            #expect(nodes[own].files[path] == content)
            if last[path].map({ $0.stamp < stamp }) ?? true { last[path] = (stamp, content) }
        }
        for (own, other) in [(0, 1), (0, 2), (1, 0), (2, 0)]
        where !nodes[own].replica.vector.covers(nodes[other].replica.vector) {
            try nodes[own].merge(nodes[other])
        }
        for node in nodes { #expect(node.files == last.compactMapValues(\.content)) }
    }

    @Test func `a truncated index, or one for another tree, is rejected`() throws {
        var node = Node(writer: 1)
        try node.write(at: 1) { $0 = ["a": "1", "b": "1"] }
        try node.write(at: 2) { $0["b"] = nil }
        let (manifest, index) = (try LayerManifest(entries: node.replica.entries), node.replica.encodedIndex)
        let accepted = (0...index.count).filter { (try? MountReplica(manifest, index: Array(index[..<$0]))) != nil }
        #expect(accepted == [index.count])
        #expect(throws: CodecError.self) { try MountReplica(Self.tree(["b": "1"]), index: index) }
    }

    @Test func `a changed source file is reported if its time is not after the command's last run`() throws {
        func sources(_ files: [String: String], modified: Int64, command: String = "make") throws -> StepSources {
            var sources = StepSources(command: [command])
            sources.add(try Self.tree(files, modified: modified), selector: ["app"], at: ["src"])
            return sources
        }
        var history = SourceHistory()
        let first = ["app/a": "1", "app/b": "1", "apple": "1"]
        history.record(try sources(first, modified: 5), unixNanoseconds: 10_000_000_000)
        let second = ["app/a": "1", "app/b": "2", "app/c": "2", "apple": "2"]
        #expect(history.backdatedChanges(in: try sources(second, modified: 6)) == ["/src/b"])
        #expect(history.backdatedChanges(in: try sources(second, modified: 11)) == [])
        #expect(history.backdatedChanges(in: try sources(second, modified: 6, command: "other")) == [])
    }
}
