import ClusterModel
import Foundation
import OCI
import Testing

@testable import CacheMounts

@Suite final class BranchStateFileTests {
    private let root = NSTemporaryDirectory() + "peerbuild-branch-\(UUID().uuidString)"
    private let id = BranchID(key: .of([1]), number: 7)
    private var file: BranchStateFile { BranchStateFile(root: root, name: "\(id)") }
    private var record: BranchRecord

    init() throws {
        var history = MountHistory()
        history.mark = .secret
        record = BranchRecord(
            mount: MountName(key: id.key, id: "/c", scope: try #require(CacheScope("a"))), directory: history)
        try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
    }

    deinit { try? FileManager.default.removeItem(atPath: root) }

    /// Reads the record after one byte of its file has changed.
    private func read(changing index: Int) throws -> BranchRecord? {
        _ = file.write(record)
        var bytes = try Data(contentsOf: URL(filePath: file.path))
        bytes[index] ^= 1
        try bytes.write(to: URL(filePath: file.path))
        return file.read(id)
    }

    @Test func `the scope and the access mark survive a restart, and a torn record is dropped`() throws {
        _ = file.write(record)
        #expect(file.read(id) == record)
        let count = try Data(contentsOf: URL(filePath: file.path)).count
        for index in 0..<count { #expect(try read(changing: index)?.hasDirectory != true, "byte \(index)") }
    }

    /// The boot ID starts at the third byte.
    @Test(arguments: [false, true]) func `a directory is used after a reboot only if it was synced`(
        isSynced: Bool
    ) throws {
        record.isSynced = isSynced
        #expect(try read(changing: 2)?.hasDirectory == isSynced)
    }
}
