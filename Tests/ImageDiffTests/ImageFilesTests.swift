import ClusterModel
import OCI
import Testing
import Transfer

@testable import ImageDiff

/// The answers about images, compared with the trees that overlayfs would show.
@Suite struct ImageFilesTests {
    private static func file(_ path: String, _ size: Int, variant: Int = 0) -> LayerEntry {
        let content = ChunkedContent(whole: Digest.of("\(size) \(variant)".utf8))
        return LayerEntry(path: Array(path.utf8), mode: 0o644, kind: .file(size: Int64(size), content: content))
    }

    private static func manifest(_ entries: [LayerEntry]) throws -> LayerManifest {
        let parents = TreeDiff.parents(of: entries.map(\.path)).subtracting(entries.map(\.path) + [[]])
        return try LayerManifest(
            entries: entries + parents.map { LayerEntry(path: $0, mode: 0o755, kind: .directory(isOpaque: false)) })
    }

    private static func randomEntries(
        in directory: String, depth: Int, deletes: Bool = true, _ random: inout SplitMix64
    ) -> [LayerEntry] {
        ["a", "a.b", "b"].flatMap { name -> [LayerEntry] in
            let path = directory + name
            switch random.next() % 8 {
            case 0 where deletes: return [.whiteout(Array(path.utf8))]
            case 1...3: return [file(path, Int(random.next() % 4) * 100 + 1, variant: Int(random.next() % 2))]
            case 4...6 where depth > 0:
                let isOpaque = deletes && random.next() % 5 == 0
                let own = LayerEntry(
                    path: Array(path.utf8), mode: 0o755, kind: .directory(isOpaque: isOpaque))
                return [own] + randomEntries(in: path + "/", depth: depth - 1, deletes: deletes && !isOpaque, &random)
            default: return []
            }
        }
    }

    private static func kinds(_ node: MergedTree.Node) -> [[UInt8]: LayerEntry.Kind] {
        node.children.reduce(into: [node.entry.path: node.kind]) { $0.merge(kinds($1.node)) { $1 } }
    }

    private static func image(_ layers: [LayerManifest]) -> ImageFiles {
        ImageFiles(layers.map { LayerFiles($0.entries) }, steps: layers.indices.map { "step \($0)" })
    }

    @Test func `differences and waste equal those of the merged trees, for 200 random histories`() throws {
        for seed in UInt64(1)...200 {
            var random = SplitMix64(seed: seed)
            let layers = try (0..<7).map { _ in try Self.manifest(Self.randomEntries(in: "", depth: 3, &random)) }
            let (first, second) = (Array(layers[..<4]), Array(layers[..<2] + layers[4...]))
            let (old, new) = (Self.kinds(MergedTree(layers: first).root), Self.kinds(MergedTree(layers: second).root))
            let (oldBytes, newBytes) = (
                old.values.reduce(0) { $0 + $1.dataBytes }, new.values.reduce(0) { $0 + $1.dataBytes }
            )

            let groups = FileChanges(from: Self.image(first), to: Self.image(second)).groups
            let counts = [FileGroup.Change.added, .removed, .changed].map { change in
                groups.filter { $0.origin.change == change }.reduce(0) { $0 + $1.files }
            }
            let expected = [
                new.count { old[$0.key] == nil && $0.value.dataBytes > 0 },
                old.count { new[$0.key] == nil && $0.value.dataBytes > 0 },
                new.count { path, kind in old[path].map { $0 != kind } ?? false },
            ]
            #expect(counts == expected, "seed \(seed)")
            #expect(groups.reduce(0) { $0 + $1.bytes } == newBytes - oldBytes, "seed \(seed)")

            let waste = ImageWaste(Self.image(second))
            let written = second.reduce(0) { $0 + $1.contentBytes }
            let distinct = Set(new.values).reduce(0) { $0 + $1.dataBytes }
            #expect(
                waste.bytes == written && waste.hidden.reduce(0) { $0 + $1.bytes } == written - newBytes, "seed \(seed)"
            )
            #expect(waste.duplicates.reduce(0) { $0 + $1.bytes } == newBytes - distinct, "seed \(seed)")
        }
    }

    @Test func `a file counts once, and is no waste while one of its hard links is left`() throws {
        let link = LayerEntry(path: Array("b".utf8), mode: 0o644, kind: .hardlink(target: Array("a".utf8)))
        let base = try Self.manifest([Self.file("a", 500), link])
        for deleted in [[], ["a"], ["b"], ["a", "b"]] {
            let waste = ImageWaste(Self.image([base, try Self.manifest(deleted.map { .whiteout(Array($0.utf8)) })]))
            #expect(waste.bytes == 500 && waste.duplicates.isEmpty)
            #expect(waste.hidden.map(\.bytes) == (deleted.count == 2 ? [500] : []))
        }
    }

    @Test func `a large file gets its own row, and small ones that of their directory`() throws {
        let small = (0..<40).map { Self.file("app/modules/m\($0)/index", 100) }
        let second = Self.image([try Self.manifest(small + [Self.file("app/data/model", 9_000)])])
        #expect(
            FileChanges(from: Self.image([]), to: second).groups.map(\.path) == ["/app/data/model", "/app/modules/"])
        #expect(FileChanges(from: Self.image([]), to: second, below: "app/modules/m1/").groups.map(\.files) == [1])
        let listed = FileChanges(from: Self.image([]), to: second, below: "/app/modules")
        #expect(listed.groups.count > 10 && listed.groups.allSatisfy { $0.files == 1 } && listed.missingPath == nil)
        #expect(FileChanges(from: second, to: second, below: "app/mod").missingPath == "/app/mod")
    }

    @Test func `repeated files name their directory, and only known caches get a hint`() throws {
        func layer(_ variant: Int) throws -> LayerManifest {
            try Self.manifest(
                (0..<4).map { Self.file("root/.cache/go-build/\($0)/a", 1_000) }
                    + [Self.file("src/target/lib", 700), Self.file("out", 5_000, variant: variant)])
        }
        let output = RepeatedOutput(try layer(1), after: try layer(0))
        #expect(output.bytes == 4_700 && output.files == 5)
        #expect(output.directory == "/root/.cache/go-build" && output.cacheDirectories == ["/root/.cache/go-build"])
        let none = RepeatedOutput(
            try Self.manifest([Self.file("root/.npm/a", 9, variant: 1)]),
            after: try Self.manifest([Self.file("root/.npm/a", 9)]))
        #expect(none.bytes == 0 && none.directory == nil && none.cacheDirectories.isEmpty)
    }
}
