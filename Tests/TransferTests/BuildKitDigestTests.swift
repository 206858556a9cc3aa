internal import OCI
internal import Testing
internal import Transfer

/// Tests BuildKit-compatible content digests.
@Suite struct BuildKitDigestTests {
    private func file(_ path: String, _ content: UInt8, mode: UInt16 = 0o644) -> LayerEntry {
        LayerEntry(
            path: Array(path.utf8), mode: mode,
            kind: .file(size: 1, content: ChunkedContent(whole: Digest.of([content]))))
    }

    private func directory(_ path: String) -> LayerEntry {
        LayerEntry(path: Array(path.utf8), mode: 0o755, kind: .directory(isOpaque: false))
    }

    private func digest(_ entries: [LayerEntry], _ selector: ContentSelection) throws -> Digest {
        let tree = MergedTree(layers: [try LayerManifest(entries: entries)])
        return try BuildKitDigest(tree, isLocalSource: false) { node, header in
            guard case .file(_, let content) = node.kind else { return Digest.of(header) }
            return Digest.of(header + content.digest.bytes)
        }.digest(of: [selector])
    }

    @Test func `a wildcard's digest covers the name of the matched file, but not the pattern`() throws {
        let entries = [directory("d"), file("d/a.c", 1), file("d/b.h", 2)]
        let plain = try digest(entries, ContentSelection(path: "/d/a.c", followsSymlinks: false))
        // The name of the selected file is hashed unless it equals the pattern.
        #expect(
            try digest(entries, ContentSelection(path: "/d/*.c", allowsWildcards: true, followsSymlinks: false))
                != plain)
        #expect(
            try digest(entries, ContentSelection(path: "/d/*.c", allowsWildcards: true, followsSymlinks: false))
                == digest(
                    [directory("d"), file("d/a.c", 1)],
                    ContentSelection(path: "/d/*", allowsWildcards: true, followsSymlinks: false)))
    }

    @Test func `excluded files do not affect the digest`() throws {
        let one = [directory("d"), file("d/a", 1), file("d/b", 2)]
        let two = [directory("d"), file("d/a", 1), file("d/b", 3)]
        let selector = ContentSelection(path: "/d", followsSymlinks: false, excludePatterns: ["b"])
        #expect(try digest(one, selector) == digest(two, selector))
        #expect(
            try digest(one, ContentSelection(path: "/d", followsSymlinks: false))
                != digest(two, ContentSelection(path: "/d", followsSymlinks: false)))
    }

    @Test func `the mode affects the digest, and a missing path is an error`() throws {
        let selector = ContentSelection(path: "a", followsSymlinks: false)
        #expect(try digest([file("a", 1)], selector) != digest([file("a", 1, mode: 0o755)], selector))
        #expect(throws: TreeError.notFound("/b")) {
            try digest([file("a", 1)], ContentSelection(path: "b", followsSymlinks: false))
        }
    }

    private static let texts = ["a.txt": "hello\n", "dir/b.txt": "two\n", "dir/sub/c.txt": "three\n"]

    private static let known: [(selector: ContentSelection, digest: String)] = [
        (
            ContentSelection(path: "/", followsSymlinks: false),
            "5df1bfeef6d3e76bb99e05a284bf39b6e10ab610724bdc83cd5a45a6db264c17"
        ),
        (
            ContentSelection(path: "/dir", followsSymlinks: false),
            "7025ee1f5d2ce3731ccbc1a1be88ff17dee9cb3bfdf9548fba4f3bc07df29fc2"
        ),
        (
            ContentSelection(path: "/a.txt", followsSymlinks: false),
            "09eefdc91e8894bc767daae7daa5a4e8cbf396610f10ae20604d9086c76d4a93"
        ),
        (
            ContentSelection(path: "/*.txt", allowsWildcards: true, followsSymlinks: true),
            "5327aa97082cb09c666f18605295403e91a43812c875a76f5853b3436acb04b7"
        ),
        (
            ContentSelection(path: "/dir/*", allowsWildcards: true, followsSymlinks: true),
            "fa7a1a8dc02fd34c18a743cef7f61fec7515231e170fb62cc6caedf8e63e5a7b"
        ),
        (
            ContentSelection(path: "/", followsSymlinks: false, excludePatterns: ["dir/sub"]),
            "5ac656ba15210f79cdb5d0909724acaa8de5c41fe6ed0ee67f9c0bf5e909c18a"
        ),
        (
            ContentSelection(path: "/dir", followsSymlinks: false, includePatterns: ["sub/*"]),
            "bd0a504fb9c65e6336dbcba027dbfe38294c7a2cc017456763084bbc400340b5"
        ),
    ]

    /// Compares with digests that BuildKit's `contenthash.Checksum` (source of August 2026) computed for the same tree
    /// on disk.
    @Test(arguments: known.indices) func `a tree has the same digests as in BuildKit`(index: Int) throws {
        func file(_ path: String, mode: UInt16 = 0o644) -> LayerEntry {
            let size = Int64((Self.texts[path] ?? "").utf8.count)
            return LayerEntry(
                path: Array(path.utf8), mode: mode,
                kind: .file(size: size, content: ChunkedContent(whole: Digest.of([]))))
        }
        let link = LayerEntry(path: Array("dir/link".utf8), mode: 0o777, kind: .symlink(target: Array("b.txt".utf8)))
        let manifest = try LayerManifest(entries: [
            file("a.txt"), directory("dir"), file("dir/b.txt", mode: 0o755), link, directory("dir/sub"),
            file("dir/sub/c.txt"),
        ])
        let digests = BuildKitDigest(MergedTree(layers: [manifest]), isLocalSource: false) { node, header in
            let text = Self.texts[String(decoding: node.entry.path, as: UTF8.self)] ?? ""
            return Digest.of(header + Array(text.utf8))
        }
        let (selector, known) = Self.known[index]
        // The digest of an operation's input is computed from a list of such digests.
        #expect(try digests.digest(of: [selector]) == Digest.of("sha256:\(known)".utf8))
    }
}
