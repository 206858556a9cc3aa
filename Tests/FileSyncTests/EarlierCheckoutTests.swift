internal import FileSync
internal import Glibc
internal import Interfaces
internal import Protos
internal import Testing

@Suite struct EarlierCheckoutTests {
    /// The result of `printf 'hello\n' | git hash-object --stdin`.
    private static let hello: [UInt8] = [
        0xce, 0x01, 0x36, 0x25, 0x03, 0x0b, 0xa8, 0xdb, 0xa9, 0x06, 0xf7, 0x56, 0x96, 0x7f, 0x9e, 0x9c, 0xa3, 0x94,
        0x46, 0x4a,
    ]

    /// Syncs with an index that gives every file the id of `hello`.
    private static func sync(_ source: TestTree, _ target: TestTree, _ earlier: TestTree) async throws -> Exchange {
        let path = earlier.path
        let receiver = DirectoryReceiver(root: target.path, comparison: .checkedMetadata, isPrivate: true) { files in
            EarlierCheckout(path: path, blobs: files.map { _ in hello })
        }
        return try await Exchange.run(DirectorySender(root: source.path), receiver)
    }

    @Test func `only content with the listed id is copied, and it gets the client's metadata`() async throws {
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
        #expect(outcome.bytes == 18 && !outcome.isDifferentDirectory)
        #expect(earlier.stat("sub/same")?.st_nlink == 1)
    }

    @Test func `the sample reveals an index that is wrong about a file`() async throws {
        let (source, target, earlier) = (try TestTree(), try TestTree(), try TestTree())
        try source.file("file", "jello\n")
        try earlier.file("file", "hello\n")
        #expect(try await Self.sync(source, target, earlier).outcome.isDifferentDirectory)
    }
}
