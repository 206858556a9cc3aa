import Files
import Testing

@testable import Snapshots

@Suite struct MountFileTests {
    @Test func `a device in place of a cache mount's file is not opened`() throws {
        let devices = try FileDescriptor.directory("/dev")
        #expect(throws: SnapshotError.self) { try devices.contents(beneath: Array("null".utf8), isMount: true) }
    }
}
