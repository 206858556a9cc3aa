import ClusterModel
import Files
import Foundation
import OCI
import Snapshots
import Testing
import Transfer

@testable import Coordinator

/// The file digests in the keys of a remote cache.
@Suite struct VertexKeysTests {
    @Test(arguments: [0, 4 << 20, 8 << 20 + 1]) func `a file of several pieces is hashed whole`(size: Int) throws {
        let directory = FileManager.default.temporaryDirectory.path + "/peerbuild-keys-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: directory + "/layer", withIntermediateDirectories: true)
        defer { FileTree.remove(directory) }
        var content = Data(count: size)
        for offset in stride(from: 0, to: size, by: 1 << 20) { content[offset] = UInt8(offset >> 20 + 1) }
        try content.write(to: URL(fileURLWithPath: directory + "/layer/f"))
        let store = try SnapshotStore(root: directory + "/store")
        let tree = try store.tree(of: LayerChain([store.importDirectory(directory + "/layer")]))
        let node = try #require(tree.node(at: Array("f".utf8)))
        #expect(try BuildKitDigestCache.digest(of: node, header: [7], in: store) == Digest.of([7] + [UInt8](content)))
    }

    @Test func `a file whose name is not UTF-8 is hashed itself, until its task is cancelled`() async throws {
        let directory = FileManager.default.temporaryDirectory.path + "/peerbuild-keys-" + UUID().uuidString
        let root = directory + "/layer"
        try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        defer { FileTree.remove(directory) }
        try Data("marker".utf8).write(to: URL(fileURLWithPath: directory + "/outside"))
        try Data("inside".utf8).write(to: URL(fileURLWithPath: root + "/file"))
        let name: [UInt8] = [0xff]
        try #require(rename(root + "/file", (Array((root + "/").utf8) + name).cString) == 0)
        try #require(symlink("../outside", root + "/\u{fffd}") == 0)
        let store = try SnapshotStore(root: directory + "/store")
        let node = try #require(try store.tree(of: LayerChain([store.importDirectory(root)])).node(at: name))
        #expect(try BuildKitDigestCache.digest(of: node, header: [], in: store) == Digest.of("inside".utf8))
        let task = Task {
            withUnsafeCurrentTask { $0?.cancel() }
            return try BuildKitDigestCache.digest(of: node, header: [], in: store)
        }
        await #expect(throws: CancellationError.self) { try await task.value }
    }
}
