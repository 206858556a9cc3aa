import Files
import Foundation
import OCI
import Testing

@testable import Coordinator

/// The file digests in the keys of a remote cache.
@Suite struct VertexKeysTests {
    @Test func `a file whose name is not UTF-8 is hashed itself, and a link out of the layer is not followed`() throws {
        let directory = FileManager.default.temporaryDirectory.path + "/peerbuild-keys-" + UUID().uuidString
        let root = directory + "/layer"
        try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        defer { FileTree.remove(directory) }
        try Data("marker".utf8).write(to: URL(fileURLWithPath: directory + "/outside"))
        try Data("inside".utf8).write(to: URL(fileURLWithPath: root + "/file"))
        let name: [UInt8] = [0xff]
        try #require(rename(root + "/file", (Array((root + "/").utf8) + name).cString) == 0)
        try #require(symlink("../outside", root + "/\u{fffd}") == 0)
        #expect(try VertexKeys.digest(of: name, in: root, size: 6, header: []) == Digest.of("inside".utf8))
        #expect(try VertexKeys.digest(of: name, in: root, size: 7, header: []) == nil)
        #expect((try? VertexKeys.digest(of: Array("\u{fffd}".utf8), in: root, size: 6, header: [])) == nil)
    }

    @Test func `the hashing of a file ends when its task is cancelled`() async throws {
        let task = Task {
            withUnsafeCurrentTask { $0?.cancel() }
            return try VertexKeys.digest(of: Array("passwd".utf8), in: "/etc", size: 1, header: [])
        }
        await #expect(throws: CancellationError.self) { try await task.value }
    }
}
