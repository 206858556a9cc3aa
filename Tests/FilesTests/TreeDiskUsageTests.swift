import Files
import Foundation
import Testing

struct TreeDiskUsageTests {
    /// Two directories, each with a file of a mebibyte.
    private static func withTrees(_ body: (_ one: String, _ other: String) throws -> Void) throws {
        let root = FileManager.default.temporaryDirectory.path + "/peerbuild-share-\(UUID().uuidString)"
        defer { try? FileManager.default.removeItem(atPath: root) }
        for name in ["one", "other"] {
            try FileManager.default.createDirectory(atPath: "\(root)/\(name)", withIntermediateDirectories: true)
            try Data(repeating: 1, count: 1 << 20).write(to: URL(fileURLWithPath: "\(root)/\(name)/own"))
        }
        try body(root + "/one", root + "/other")
    }

    @Test func `a file with names in two trees counts half in each`() throws {
        try Self.withTrees { one, other in
            let (before, alone) = (TreeDiskUsage(of: one), TreeDiskUsage(of: other))
            #expect(before.bytes >= 1 << 20 && !before.isShared)
            try FileManager.default.linkItem(atPath: one + "/own", toPath: other + "/linked")
            let (first, second) = (TreeDiskUsage(of: one), TreeDiskUsage(of: other))
            #expect(first.isShared && second.isShared)
            #expect(first.bytes < before.bytes && first.bytes + second.bytes == before.bytes + alone.bytes)
        }
    }

    @Test func `two names in one tree are one file`() throws {
        try Self.withTrees { one, _ in
            let before = TreeDiskUsage(of: one)
            try FileManager.default.linkItem(atPath: one + "/own", toPath: one + "/again")
            #expect(TreeDiskUsage(of: one) == before)
        }
    }

    @Test func `a directory that was used is measured again`() throws {
        try Self.withTrees { one, _ in
            let directory = PersistentDirectory(path: one)
            _ = directory.bytes(isInUse: false)
            try Data(repeating: 1, count: 1 << 20).write(to: URL(fileURLWithPath: one + "/more"))
            #expect(directory.bytes(isInUse: true) == TreeDiskUsage(of: one).bytes)
            directory.recordUse("test", at: 1)
            #expect(directory.bytes(isInUse: false) == TreeDiskUsage(of: one).bytes)
        }
    }

    @Test func `what does not change is measured once, until its files get other names`() throws {
        try Self.withTrees { one, other in
            let bytes = TreeDiskUsage.cachedBytes(one)
            try Data(repeating: 1, count: 1 << 20).write(to: URL(fileURLWithPath: one + "/more"))
            // Where the file system takes no such attributes it is measured each time.
            let noted = TreeDiskUsage.cachedBytes(one)
            #expect(noted == bytes || noted == TreeDiskUsage(of: one).bytes)
            try FileManager.default.linkItem(atPath: one + "/own", toPath: other + "/linked")
            TreeDiskUsage.invalidate(one)
            #expect(TreeDiskUsage.cachedBytes(one) == TreeDiskUsage(of: one).bytes)
        }
    }
}
