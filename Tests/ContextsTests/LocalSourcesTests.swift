import ClusterModel
import Files
import Foundation
import Glibc
import Interfaces
import OCI
import Snapshots
import Testing

@testable import Contexts
@testable import NodeFixtures

/// Reuse of a client's build context by its later builds.
@Suite struct LocalSourcesTests {
    private typealias Sync = DirectorySession.Sync

    /// Runs `body` with local sources on a fresh store, and a client directory of three files.
    private static func with(
        _ body: (_ sources: LocalSources, _ snapshots: SnapshotStore, _ directory: String) async throws -> Void
    ) async throws {
        let root = NSTemporaryDirectory() + "peerbuild-sources-\(UUID().uuidString)"
        defer { try? FileManager.default.removeItem(atPath: root) }
        let directory = root + "/client"
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        for name in ["ignored", "large", "small"] {
            try Data(name.utf8).write(to: URL(fileURLWithPath: directory + "/" + name))
        }
        let snapshots = try SnapshotStore(root: root + "/snapshots")
        let sources = try LocalSources(root: root + "/contexts", snapshots: snapshots)
        try await body(sources, snapshots, directory)
    }

    private static func client(of directory: String, sharedKey: String) -> DirectorySession {
        DirectorySession(id: UUID().uuidString, directory: directory, sharedKey: sharedKey)
    }

    private static func tree(
        _ sources: LocalSources, _ session: DirectorySession, _ patterns: [String], name: String = "context",
        scope: CacheScope = .root
    ) async throws -> LayerChain {
        let request = DirectoryRequest(name: name, includePatterns: patterns)
        return try await sources.tree(request, hint: name, session: session, scope: scope) { _ in }
    }

    private static func names(in tree: LayerChain, _ snapshots: SnapshotStore) throws -> Set<String> {
        var names: Set<String> = []
        for layer in tree.layers {
            names.formUnion(try FileManager.default.contentsOfDirectory(atPath: snapshots.contentPath(of: layer.id)))
        }
        return names
    }

    @Test func `new include patterns reuse files that were already synced, and select only their own`() async throws {
        try await Self.with { sources, snapshots, directory in
            let client = Self.client(of: directory, sharedKey: "key")
            let first = try await Self.tree(sources, client, ["ignored", "large"])
            let second = try await Self.tree(sources, client, ["large", "small"])
            #expect(client.syncs.last == Sync(found: ["ignored", "large"], sent: ["small"]))
            #expect(try Self.names(in: second, snapshots) == ["large", "small"])
            #expect(try Self.names(in: first, snapshots) == ["ignored", "large"])
            // The snapshot of the first patterns is unchanged.
            #expect(try await Self.tree(sources, client, ["ignored", "large"]) == first)
            #expect(client.syncs.last == Sync(found: ["ignored", "large"], sent: []))
        }
    }

    @Test func `a sync with new include patterns starts from the most recently used context`() async throws {
        try await Self.with { sources, _, directory in
            let client = Self.client(of: directory, sharedKey: "key")
            for patterns in [["ignored"], ["large"], ["ignored"], ["small"]] {
                _ = try await Self.tree(sources, client, patterns)
            }
            #expect(client.syncs.last == Sync(found: ["ignored"], sent: ["small"]))
        }
    }

    @Test func `a context is not reused under another shared key or name, or without a key`() async throws {
        try await Self.with { sources, _, directory in
            let client = Self.client(of: directory, sharedKey: "key")
            _ = try await Self.tree(sources, client, ["large"])
            _ = try await Self.tree(sources, client, ["large", "small"], name: "other")
            #expect(client.syncs.last == Sync(found: [], sent: ["large", "small"]))
            for key in ["another", ""] {
                let stranger = Self.client(of: directory, sharedKey: key)
                _ = try await Self.tree(sources, stranger, ["large"])
                _ = try await Self.tree(sources, stranger, ["large", "small"])
                #expect(stranger.syncs.first == Sync(found: [], sent: ["large"]))
                let isKept = !key.isEmpty
                #expect(
                    stranger.syncs.last
                        == Sync(found: isKept ? ["large"] : [], sent: isKept ? ["small"] : ["large", "small"]))
            }
        }
    }

    @Test func `only a large context is kept for a client without a shared key`() async throws {
        try await Self.with { sources, snapshots, directory in
            let stranger = Self.client(of: directory, sharedKey: "")
            let first = try await Self.tree(sources, stranger, ["large"])
            #expect(await sources.usage().isEmpty)
            #expect(try Self.names(in: first, snapshots) == ["large"])
            #expect(try await Self.tree(sources, stranger, ["large"]) == first)
            _ = try await Self.tree(sources, Self.client(of: directory, sharedKey: "key"), ["large"])
            #expect(await sources.usage().count == 1)
            try Data(count: Int(LocalSources.keylessBytesMin)).write(to: URL(fileURLWithPath: directory + "/large"))
            let large = try await Self.tree(sources, stranger, ["large"])
            #expect(try await Self.tree(sources, stranger, ["large"]) == large)
            #expect(stranger.syncs.last == Sync(found: ["large"], sent: []))
        }
    }

    @Test(arguments: ["key", ""])
    func `a kept context belongs to one scope`(sharedKey: String) async throws {
        try await Self.with { sources, _, directory in
            try Data(count: Int(LocalSources.keylessBytesMin)).write(to: URL(fileURLWithPath: directory + "/large"))
            let (client, paths) = (Self.client(of: directory, sharedKey: sharedKey), ["", "a", "a/pr", "b"])
            for expected in [Sync(found: [], sent: ["large"]), Sync(found: ["large"], sent: [])] {
                for path in paths {
                    _ = try await Self.tree(sources, client, ["large"], scope: try #require(CacheScope(path)))
                    #expect(client.syncs.last == expected, "\(path)")
                }
            }
            #expect(await sources.usage().map(\.directory.scopePath).sorted() == paths)
        }
    }

    private static func inode(_ path: String) -> UInt? {
        var status = stat()
        return lstat(path, &status) == 0 ? UInt(status.st_ino) : nil
    }

    @Test func `a hard-linked tree shares files and symbolic links, but not directories`() throws {
        let root = NSTemporaryDirectory() + "peerbuild-links-\(UUID().uuidString)"
        defer { try? FileManager.default.removeItem(atPath: root) }
        let files = FileManager.default
        try files.createDirectory(atPath: root + "/from/deep/er", withIntermediateDirectories: true)
        try files.createDirectory(atPath: root + "/to", withIntermediateDirectories: true)
        try Data("text".utf8).write(to: URL(fileURLWithPath: root + "/from/deep/er/file"))
        try files.createSymbolicLink(atPath: root + "/from/up", withDestinationPath: root)
        HardLinkTree.make(of: root + "/from", in: root + "/to")
        for (name, isShared) in [("deep", false), ("deep/er", false), ("deep/er/file", true), ("up", true)] {
            let inodes = ["from", "to"].map { Self.inode(root + "/" + $0 + "/" + name) }
            #expect((inodes[0] == inodes[1]) == isShared && inodes[1] != nil, "\(name)")
        }
        #expect(try files.contentsOfDirectory(atPath: root + "/to").sorted() == ["deep", "up"])
        #expect(try files.destinationOfSymbolicLink(atPath: root + "/to/up") == root)
    }

    @Test func `a guest's many contexts do not evict that of its team`() async throws {
        try await Self.with { sources, _, directory in
            let (main, client) = (try #require(CacheScope("shop/main")), Self.client(of: directory, sharedKey: "key"))
            _ = try await Self.tree(sources, client, ["small"], scope: main)
            let guest = try #require(CacheScope("shop/main/pr-1"))
            for number in 0..<LocalSources.entriesMax {
                _ = try await Self.tree(sources, client, ["small"], name: "\(number)", scope: guest)
            }
            _ = try await Self.tree(sources, client, ["small"], scope: main)
            #expect(client.syncs.last?.sent == [])
        }
    }
}
