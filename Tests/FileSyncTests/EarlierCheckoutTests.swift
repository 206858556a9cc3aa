internal import FileSync
internal import Glibc
internal import Interfaces
internal import Protos
internal import Testing

@Suite struct EarlierCheckoutTests {
    private static func sender(_ source: TestTree) -> DirectorySender {
        DirectorySender(root: source.path, digests: .listed(cacheDirectory: nil))
    }

    private static func sync(_ source: TestTree, _ target: TestTree, _ earlier: TestTree) async throws -> Exchange {
        let checkout = EarlierCheckout(path: earlier.path)
        let receiver = DirectoryReceiver(root: target.path, isPrivate: true, findCheckout: { _ in checkout })
        return try await Exchange.run(sender(source), receiver)
    }

    @Test func `only content with the listed digest is copied, and it gets the client's metadata`() async throws {
        let (source, target, earlier) = (try TestTree(), try TestTree(), try TestTree())
        for tree in [source, earlier] { try tree.directory("sub") }
        for name in ["corrupt", "link", "missing", "replaced", "sub/same"] {
            try source.file(name, "hello\n", mode: 0o751)
        }
        source.hardLink("twin", to: "sub/same")
        for name in ["replaced", "sub/same", "unlisted"] { try earlier.file(name, "hello\n") }
        try earlier.file("corrupt", "jello\n")
        earlier.symlink("link", to: "replaced")
        try target.file("replaced", "old")
        let outcome = try await Self.sync(source, target, earlier).outcome
        #expect(try target.listing() == source.listing())
        #expect(outcome.bytes == 18)
        #expect(earlier.stat("sub/same")?.st_nlink == 1)
    }

    @Test func `a sender that lists no digests sends every file`() async throws {
        let (source, target) = (try TestTree(), try TestTree())
        try source.file("file", "hello\n")
        let checkout = EarlierCheckout(path: source.path)
        let receiver = DirectoryReceiver(root: target.path, isPrivate: true, findCheckout: { _ in checkout })
        #expect(try await Exchange.run(DirectorySender(root: source.path), receiver).outcome.bytes == 6)
    }

    @Test func `a replaced file's other hard links keep their content and mode`() async throws {
        let (source, target, earlier) = (try TestTree(), try TestTree(), try TestTree())
        for (name, text) in ["copied": "hello\n", "sent": "old"] {
            try source.file(name, "hello\n", mode: 0o755)
            try earlier.file(name, text)
            try #require(link("\(earlier.path)/\(name)", "\(target.path)/\(name)") == 0)
        }
        #expect(try await Self.sync(source, target, earlier).outcome.bytes == 6)
        #expect(try target.listing() == source.listing())
        #expect(earlier.text("sent") == "old")
        #expect(earlier.stat("copied")?.st_mode == S_IFREG | 0o644)
    }

    @Test func `a recycled file gets new metadata only if no other tree links to it`() async throws {
        let (source, target, recycled, other) = (try TestTree(), try TestTree(), try TestTree(), try TestTree())
        let links = ["alone": [], "cached": [target], "foreign": [other], "shared": [target, other], "stale": []]
        for (name, trees) in links {
            try source.file(name, "hello\n", mode: 0o755)
            try recycled.file(name, name == "stale" ? "jello\n" : "hello\n")
            for tree in trees { try #require(link("\(recycled.path)/\(name)", "\(tree.path)/\(name)") == 0) }
        }
        try other.file("stale", "hello\n")
        let before = try other.listing().map { $0.split(separator: " ").prefix(4) }
        let checkout = EarlierCheckout(path: other.path, recycledPath: recycled.path)
        let receiver = DirectoryReceiver(root: target.path, isPrivate: true, findCheckout: { _ in checkout })
        #expect(try await Exchange.run(Self.sender(source), receiver).outcome.bytes == 0)
        #expect(
            links.keys.filter { target.stat($0)?.st_ino == recycled.stat($0)?.st_ino }.sorted() == ["alone", "cached"])
        for name in links.keys { try #require(unlink("\(recycled.path)/\(name)") == 0) }
        #expect(try target.listing() == source.listing())
        #expect(try other.listing().map { $0.split(separator: " ").prefix(4) } == before)
    }

    @Test func `a large file is verified to its last byte`() async throws {
        let (source, target, earlier) = (try TestTree(), try TestTree(), try TestTree())
        let text = String(repeating: "a", count: 1_200_000)
        for name in ["corrupt", "same"] { try source.file(name, text) }
        try earlier.file("same", text)
        try earlier.file("corrupt", text.dropLast() + "b")
        #expect(try await Self.sync(source, target, earlier).outcome.bytes == 1_200_000)
        #expect(["corrupt", "same"].filter { target.text($0) != text }.isEmpty)
    }

    @Test(arguments: [true, false])
    func `directories whose names differ only in Unicode normalization stay apart`(isCopied: Bool) async throws {
        let (source, target, earlier) = (try TestTree(), try TestTree(), try TestTree())
        let files = [("e\u{301}", "one"), ("\u{e9}", "\u{301}two")]
        for tree in isCopied ? [source, earlier] : [source] {
            for (directory, name) in files {
                try tree.directory(directory)
                try tree.file("\(directory)/\(name)", "hello\n")
            }
        }
        #expect(try await Self.sync(source, target, earlier).outcome.bytes == (isCopied ? 0 : 12))
        for (directory, name) in files { #expect(target.text("\(directory)/\(name)") == "hello\n") }
    }
}
