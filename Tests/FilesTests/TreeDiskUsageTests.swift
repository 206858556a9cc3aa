import Files
import Foundation
import Testing

struct TreeDiskUsageTests {
    /// Runs `body` with two directories that each contain a 1 MiB file.
    private static func withTrees(_ body: (_ one: String, _ other: String) throws -> Void) throws {
        let root = FileManager.default.temporaryDirectory.path + "/peerbuild-share-\(UUID().uuidString)"
        defer { try? FileManager.default.removeItem(atPath: root) }
        for name in ["one", "other"] {
            try FileManager.default.createDirectory(atPath: "\(root)/\(name)", withIntermediateDirectories: true)
            try Data(repeating: 1, count: 1 << 20).write(to: URL(fileURLWithPath: "\(root)/\(name)/own"))
        }
        try body(root + "/one", root + "/other")
    }

    @Test func `a file with hard links in two trees counts half in each`() throws {
        try Self.withTrees { one, other in
            let (before, alone) = (TreeDiskUsage(of: one), TreeDiskUsage(of: other))
            #expect(before.bytes >= 1 << 20 && !before.isShared)
            try FileManager.default.linkItem(atPath: one + "/own", toPath: other + "/linked")
            let (first, second) = (TreeDiskUsage(of: one), TreeDiskUsage(of: other))
            #expect(first.isShared && second.isShared)
            #expect(first.bytes < before.bytes && first.bytes + second.bytes == before.bytes + alone.bytes)
        }
    }

    @Test func `hard links within one tree count once`() throws {
        try Self.withTrees { one, _ in
            let before = TreeDiskUsage(of: one)
            try FileManager.default.linkItem(atPath: one + "/own", toPath: one + "/again")
            #expect(TreeDiskUsage(of: one) == before)
        }
    }

    @Test func `recording a use invalidates the cached disk usage`() throws {
        try Self.withTrees { one, _ in
            let directory = PersistentDirectory(path: one)
            _ = directory.diskUsage(isInUse: false).bytes
            try Data(repeating: 1, count: 1 << 20).write(to: URL(fileURLWithPath: one + "/more"))
            #expect(directory.diskUsage(isInUse: true).bytes == TreeDiskUsage(of: one).bytes)
            directory.recordUse("test", at: 1)
            #expect(directory.diskUsage(isInUse: false).bytes == TreeDiskUsage(of: one).bytes)
        }
    }

    @Test func `cached disk usage is reused until it is invalidated`() throws {
        try Self.withTrees { one, other in
            let bytes = TreeDiskUsage.cached(one).bytes
            try Data(repeating: 1, count: 1 << 20).write(to: URL(fileURLWithPath: one + "/more"))
            #expect(TreeDiskUsage(of: one).bytes > bytes)
            #expect(TreeDiskUsage.cached(one).bytes == bytes)
            try FileManager.default.linkItem(atPath: one + "/own", toPath: other + "/linked")
            TreeDiskUsage.invalidate(one)
            #expect(TreeDiskUsage.cached(one).bytes == TreeDiskUsage(of: one).bytes)
        }
    }

    @Test(arguments: [-1, 4_000_000_000]) func `a directory's own time is not taken as its last use`(time: Int) throws {
        try Self.withTrees { one, _ in
            try #require(utimes(one, [timeval](repeating: timeval(tv_sec: time, tv_usec: 0), count: 2)) == 0)
            let usage = try #require(PersistentDirectory(path: one).usage)
            #expect(usage.created >= 0 && usage.lastUsed < 4_000_000_000)
        }
    }
}
