internal import ClusterModel
internal import OCI
internal import PathPatterns
internal import Testing

@testable internal import Transfer

/// Tests that a partial tree looks like the whole tree to the operation that it was made for.
///
/// An extra file is as wrong as a missing one.
@Suite struct FootprintTests {
    private static func file(_ path: String, _ content: UInt8 = 1) -> LayerEntry {
        LayerEntry(
            path: Array(path.utf8), mode: 0o644,
            kind: .file(size: 1, content: ChunkedContent(whole: Digest.of([content]))))
    }

    private static func directory(_ path: String, isOpaque: Bool = false) -> LayerEntry {
        LayerEntry(path: Array(path.utf8), mode: 0o755, kind: .directory(isOpaque: isOpaque))
    }

    private static func link(_ path: String, to target: String) -> LayerEntry {
        LayerEntry(path: Array(path.utf8), mode: 0o644, kind: .hardlink(target: Array(target.utf8)))
    }

    /// Returns the paths in each partial layer, or nil if the whole tree is needed.
    private static func parts(_ layers: [[LayerEntry]], _ selector: ContentSelection) throws -> [[String]]? {
        let manifests = try layers.map { try LayerManifest(entries: $0) }
        guard let footprint = try TreeFootprint(of: [selector], in: manifests) else { return nil }
        return try manifests.map { try PartialLayer(of: $0, footprint).manifest.entries.map(\.displayPath) }
    }

    @Test func `excluded paths are omitted, also when the root is selected`() throws {
        let layers = [
            [
                Self.directory("d"), Self.file("d/a.o"), Self.file("d/a.txt"), Self.directory("e"),
                Self.file("e/b.txt"),
            ]
        ]
        let text = ContentSelection(path: "/", followsSymlinks: false, excludePatterns: ["**/*.o", "e"])
        #expect(try Self.parts(layers, text) == [["/d", "/d/a.txt"]])
        let objects = ContentSelection(path: "/", followsSymlinks: false, includePatterns: ["d/*.o"])
        #expect(try Self.parts(layers, objects) == [["/d", "/d/a.o"]])
        // A directory is traversed as long as a pattern can match below it.
        let deep = ContentSelection(path: "/", followsSymlinks: false, includePatterns: ["**/b.txt"])
        #expect(try Self.parts(layers, deep) == [["/d", "/e", "/e/b.txt"]])
        #expect(try Self.parts(layers, ContentSelection(path: "/", followsSymlinks: false)) == nil)
        #expect(
            try Self.parts(layers, ContentSelection(path: "/d", followsSymlinks: false, excludePatterns: ["*.o"])) == [
                ["/d", "/d/a.txt"]
            ])
        #expect(
            try Self.parts(layers, ContentSelection(path: "/d/*.o", allowsWildcards: true, followsSymlinks: false)) == [
                ["/d", "/d/a.o"]
            ])
        // A directly selected file is copied regardless of the patterns.
        #expect(
            try Self.parts(layers, ContentSelection(path: "/d/a.o", followsSymlinks: false, excludePatterns: ["*.o"]))
                == [["/d", "/d/a.o"]])
    }

    @Test func `a deleted file does not reappear in a listed directory`() throws {
        let layers = [
            [Self.directory("d"), Self.file("d/gone"), Self.file("d/kept"), Self.file("d/other")],
            [Self.directory("d"), .whiteout(Array("d/gone".utf8)), Self.file("d/new")],
        ]
        for selector in [
            ContentSelection(path: "/d/[gkn]*", allowsWildcards: true, followsSymlinks: false),
            ContentSelection(path: "/d", followsSymlinks: false, excludePatterns: ["other"]),
            ContentSelection(path: "/", followsSymlinks: false, includePatterns: ["*/[gkn]*"]),
        ] {
            // The node may have the complete lower layer.
            #expect(try Self.parts(layers, selector)?[1] == ["/d", "/d/gone", "/d/new"])
        }
    }

    @Test func `a hard link's target is included, and so is the target's whiteout`() throws {
        let layers = [
            [
                Self.directory("d"), Self.file("d/one"), Self.link("d/two", to: "d/one"), Self.directory("e"),
                Self.file("e/x"),
                Self.link("f", to: "e/x"),
            ],
            [Self.directory("d"), .whiteout(Array("d/one".utf8)), .whiteout(Array("e".utf8))],
        ]
        let parts = try Self.parts(
            layers, ContentSelection(path: "/d/*", allowsWildcards: true, followsSymlinks: false))
        #expect(parts == [["/d", "/d/one", "/d/two"], ["/d", "/d/one", "/e"]])
        let far = try Self.parts(
            layers,
            ContentSelection(path: "/*", allowsWildcards: true, followsSymlinks: false, includePatterns: ["two"]))
        #expect(far?[0].contains("/e/x") == true && far?[1].contains("/e") == true, "\(String(describing: far))")
    }

    @Test func `required paths are included regardless of the patterns`() throws {
        let way = LayerEntry(path: Array("d/way".utf8), mode: 0o777, kind: .symlink(target: Array("../e".utf8)))
        let layers = [
            [Self.directory("d"), Self.file("d/a"), way, Self.directory("e"), Self.file("e/need"), Self.file("e/no")]
        ]
        let selector = ContentSelection(
            path: "/d", followsSymlinks: false, excludePatterns: ["way"], requiredPaths: ["/d/way/need"])
        #expect(try Self.parts(layers, selector) == [["/d", "/d/a", "/d/way", "/e", "/e/need"]])
        // If a required path is missing, the whole tree is fetched and the copy reports the error.
        #expect(throws: TreeError.self) {
            try Self.parts(
                layers,
                ContentSelection(path: "/d", followsSymlinks: false, excludePatterns: ["a"], requiredPaths: ["/d/none"])
            )
        }
    }

    @Test func `directories that a path leaves through dot-dot are included`() throws {
        let layers = [[Self.directory("a1"), Self.file("a1/x"), Self.file("b")]]
        #expect(
            try Self.parts(layers, ContentSelection(path: "/a*/../b", allowsWildcards: true, followsSymlinks: false))
                == [["/a1", "/b"]])
    }

    // MARK: Random trees

    @Test(arguments: UInt64(0)..<400)
    func `random trees look the same for any mix of partial and complete layers`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        var compared = 0
        for _ in 0..<20 {
            let layers = try (0..<Int.random(in: 1...4, using: &random)).map { _ in try RandomLayer.make(&random) }
            let tree = MergedTree(layers: layers)
            let selector = RandomLayer.selector(&random)
            guard let whole = try? Self.seen(tree, selector), let digest = try? tree.contentDigest(of: [selector]),
                let footprint = try TreeFootprint(of: [selector], in: layers)
            else { continue }
            for _ in 0..<4 {
                let some = try layers.map { layer in
                    Bool.random(using: &random) ? layer : try PartialLayer(of: layer, footprint).manifest
                }
                let part = MergedTree(layers: some)
                #expect(try Self.seen(part, selector) == whole, "\(selector)\n\(layers.map(\.entries))")
                #expect(try part.contentDigest(of: [selector]) == digest, "\(selector)\n\(layers.map(\.entries))")
                compared += 1
            }
        }
        #expect(compared > 0)
    }

    /// Lists what a copy reads from a tree, including the directories that it traverses.
    private static func seen(_ tree: MergedTree, _ selector: ContentSelection) throws -> [String] {
        let isPattern = selector.allowsWildcards && GoPattern.hasWildcards(selector.path)
        let paths =
            isPattern ? try tree.matches(of: selector.path).map(MergedTree.joined) : [Array(selector.path.utf8)]
        let filter = try CopyFilter(includes: selector.includePatterns, excludes: selector.excludePatterns)
        var lines: [String] = []
        for path in paths {
            let resolved = try tree.resolve(path, followsLast: selector.followsSymlinks)
            for required in selector.requiredPaths {
                _ = try tree.resolve(Array(required.utf8), followsLast: true)
            }
            lines.append("\(resolved.components) \(resolved.node.kind) \(resolved.node.entry.mode)")
            list(resolved.node, "", filter, &lines)
        }
        return lines
    }

    private static func list(
        _ directory: MergedTree.Node, _ relative: String, _ filter: CopyFilter?, _ lines: inout [String]
    ) {
        for child in directory.children {
            let name = String(decoding: child.name, as: UTF8.self)
            let path = relative.isEmpty ? name : relative + "/" + name
            let isSeen = child.node.isDirectory ? filter?.entersDirectory(path) : filter?.selects(path)
            guard isSeen ?? true else { continue }
            lines.append("\(child.name) \(path) \(child.node.kind) \(child.node.entry.mode)")
            list(child.node, path, filter, &lines)
        }
    }
}

/// Generates small layers from few names, so that they often hide, delete and link to each other's entries.
private enum RandomLayer {
    private static let names: [[UInt8]] = ["a", "b", "c.o", "d"].map { Array($0.utf8) } + [[0xFF, 0x62]]
    private static let patterns = [
        "a", "b", "*.o", "**/*.o", "a/b", "*/b", "b/**", "!a/b", "!**/d", "d", "a/*/b", "**",
    ]
    private static let paths = [
        "/", "a", "b", "a/b", "*", "a*", "*/b", "a/*", "*/../b", "b/../a", "a/./b", "[ab]/*", "d/*/*",
    ]
    private static let targets = ["a", "../b", "/a/b", "b/../a", "/", "none", "../a/d"]

    static func make(_ random: inout SplitMix64) throws -> LayerManifest {
        var entries: [[UInt8]: LayerEntry] = [:]
        fill([], depth: 0, isBelowOpaque: false, &entries, &random)
        var sorted = entries.values.sorted { $0.path.lexicographicallyPrecedes($1.path) }
        // Turn some files into hard links to earlier ones.
        for index in sorted.indices {
            guard case .file = sorted[index].kind, Int.random(in: 0..<4, using: &random) == 0,
                let target = sorted[..<index].last(where: { if case .file = $0.kind { true } else { false } })
            else { continue }
            var entry = target
            entry.path = sorted[index].path
            entry.kind = .hardlink(target: target.path)
            sorted[index] = entry
        }
        return try LayerManifest(entries: sorted)
    }

    private static func fill(
        _ parent: [UInt8], depth: Int, isBelowOpaque: Bool, _ entries: inout [[UInt8]: LayerEntry],
        _ random: inout SplitMix64
    ) {
        for name in names where Int.random(in: 0..<3, using: &random) > 0 {
            let path = parent.isEmpty ? name : parent + [UInt8(ascii: "/")] + name
            switch Int.random(in: 0..<8, using: &random) {
            case 0...2 where depth < 3:
                let isOpaque = Int.random(in: 0..<5, using: &random) == 0
                entries[path] = LayerEntry(
                    path: path, mode: UInt16.random(in: 0o700...0o777, using: &random),
                    kind: .directory(isOpaque: isOpaque))
                fill(path, depth: depth + 1, isBelowOpaque: isBelowOpaque || isOpaque, &entries, &random)
            case 3 where !isBelowOpaque: entries[path] = .whiteout(path)
            case 4:
                let target = Array((targets.randomElement(using: &random) ?? "a").utf8)
                entries[path] = LayerEntry(path: path, mode: 0o777, kind: .symlink(target: target))
            default:
                let content = ChunkedContent(whole: Digest.of([UInt8.random(in: 0...5, using: &random)]))
                entries[path] = LayerEntry(
                    path: path, mode: UInt16.random(in: 0o600...0o644, using: &random),
                    kind: .file(size: 1, content: content))
            }
        }
    }

    static func selector(_ random: inout SplitMix64) -> ContentSelection {
        func some(_ most: Int) -> [String] {
            (0..<Int.random(in: 0...most, using: &random)).map { _ in patterns.randomElement(using: &random) ?? "a" }
        }
        let required =
            Int.random(in: 0..<6, using: &random) == 0
            ? [["a", "b", "a/b", "d"].randomElement(using: &random) ?? "a"] : []
        return ContentSelection(
            path: paths.randomElement(using: &random) ?? "/", allowsWildcards: true,
            followsSymlinks: Bool.random(using: &random), includePatterns: some(2), excludePatterns: some(2),
            requiredPaths: required)
    }
}
