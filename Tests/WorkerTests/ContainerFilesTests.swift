internal import Files
internal import Foundation
internal import Interfaces
internal import Testing

@testable internal import Worker

/// Reading the mounts of a gateway container.
@Suite struct ContainerFilesTests {
    @Test func `a modification time beyond the range of nanoseconds is clamped`() throws {
        let root = FileManager.default.temporaryDirectory.path + "/peerbuild-files-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: root + "/late", withIntermediateDirectories: true)
        defer { FileTree.remove(root) }
        let time = timespec(tv_sec: 10_000_000_000, tv_nsec: 0)
        try #require(utimensat(AT_FDCWD, root + "/late", [time, time], 0) == 0)
        // Some file systems store no time after 2038.
        let modified = try ContainerFiles(tree: RootedTree(root)).stat("/late").modified
        #expect(modified >= Int64(Int32.max) * 1_000_000_000)
    }
}
