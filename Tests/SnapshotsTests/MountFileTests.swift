import Files
import Foundation
import Testing

@testable import Snapshots

@Suite struct MountFileTests {
    @Test func `a device in place of a cache mount's file is not opened`() throws {
        let devices = try FileDescriptor.directory("/dev")
        #expect(throws: SnapshotError.self) { try devices.contents(beneath: Array("null".utf8), isMount: true) }
    }

    @Test func `a scan ends when its paths no longer fit into a manifest`() throws {
        let root = FileManager.default.temporaryDirectory.path + "/peerbuild-scan-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: root + "/marker/marker", withIntermediateDirectories: true)
        defer { FileTree.remove(root) }
        var scanner = TreeScanner(form: .plain)
        scanner.bytesLeft = 10
        #expect(throws: SnapshotError.self) { try scanner.scan(FileDescriptor.directory(root)) }
        #expect(scanner.entries.count == 1)
    }
}
