import ClusterModel
import Files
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

    /// `torn` is what a crash during an earlier migration has left of the new state; only root can set the attribute.
    @Test(.enabled(if: geteuid() == 0), arguments: [nil, [], [3, 9]] as [[UInt8]?])
    func `the state of an earlier release is on disk in its new form when it has been read`(torn: [UInt8]?) throws {
        var former: ByteWriter = ByteWriter()
        former.append(UInt8(2))
        former.appendBlock([UInt8]())
        former.append(shortened: "/c")
        MountGeneration().encode(to: &former)
        former.append(UInt64(5))
        former.append(contentsOf: [0, 0])
        former.appendBlock([UInt8]())
        let directory: String = "\(root)/\(id)"
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        try ExtendedAttributes.set("trusted.peerbuild.mount", to: former.bytes, at: directory, shown: directory)
        if let torn { try Data(torn).write(to: URL(filePath: file.path)) }

        let migrated: BranchRecord = try #require(file.read(id))
        #expect(migrated.hasDirectory)
        #expect(file.read(id) == migrated)
        // The old state must not return in place of a record that is lost later.
        file.remove()
        #expect(file.read(id) == nil)
    }

    /// The boot ID starts at the third byte.
    @Test(arguments: [false, true]) func `a directory is used after a reboot only if it was synced`(
        isSynced: Bool
    ) throws {
        record.isSynced = isSynced
        #expect(try read(changing: 2)?.hasDirectory == isSynced)
    }
}
