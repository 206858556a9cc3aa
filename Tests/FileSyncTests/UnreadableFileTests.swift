internal import FileSync
internal import Interfaces
internal import Protos
internal import Testing

/// A client sends a file that it may not open as empty, after it has listed its size.
@Suite struct UnreadableFileTests {
    /// Requests the first file once.
    private actor FirstFileSink: DirectorySink {
        private var hasRequested: Bool = false

        func receive(_ entries: [ListedEntry]) {}
        nonisolated func receive(_ bytes: UnsafeRawBufferPointer, of index: Int) {}

        func nextRequests() -> [Int] {
            defer { hasRequested = true }
            return hasRequested ? [] : [0]
        }
    }

    private func receiveEmptyFile(listedWith size: Int64, following path: String) async throws {
        let wire: PacketWire = PacketWire()
        wire.send(.entry("target", size: size))
        wire.send(Fsutil_Types_Packet())
        wire.send(.of(.packetData, id: 0))
        wire.end()
        let request: DirectoryRequest = DirectoryRequest(name: "context", followPaths: [path], comparison: .none)
        try await DirectoryReceiver(into: FirstFileSink(), for: request).run(packets: wire.packets) { _ in }
    }

    @Test(arguments: [".dockerignore", "ci/app.Dockerfile.dockerignore"])
    func `an ignore file that arrives without its content is an error`(path: String) async throws {
        await #expect(throws: FileSyncError.unreadable("target")) {
            try await receiveEmptyFile(listedWith: 5, following: path)
        }
        try await receiveEmptyFile(listedWith: 0, following: path)
    }

    @Test func `a sender reports a pattern that it cannot read`() async throws {
        let tree: TestTree = try TestTree()
        let sender: DirectorySender = DirectorySender(root: tree.path, exclude: [#"certs\key.pem"#])
        let forward: PacketWire = PacketWire()
        let backward: PacketWire = PacketWire()
        defer { backward.end() }
        await #expect(throws: FileSyncError.self) {
            try await sender.run(packets: backward.packets) { $0.forEach(forward.send) }
        }
        #expect(forward.count(of: .packetErr) == 1)
    }

    @Test func `another file may be emptied during its transfer`() async throws {
        try await receiveEmptyFile(listedWith: 5, following: "target")
    }
}
