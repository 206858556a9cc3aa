import ClusterModel
import Files
import Foundation
import Glibc
import Interfaces
import OCI
import Protos
import Snapshots
import SwiftProtobuf
import Testing
import Transfer

@testable import Contexts
@testable import NodeFixtures

/// Reuse of a client's build context by its later builds.
@Suite struct LocalSourcesTests {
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

    private static func client(of directory: String, sharedKey: String, listsDigests: Bool = true) -> DirectorySession {
        DirectorySession(id: UUID().uuidString, directory: directory, sharedKey: sharedKey, listsDigests: listsDigests)
    }

    private static func tree(
        _ sources: LocalSources, _ session: DirectorySession, _ patterns: [String], name: String = "context",
        scope: CacheScope = .root
    ) async throws -> LayerChain {
        let request = DirectoryRequest(name: name, includePatterns: patterns)
        return try await sources.tree(request, hint: name, session: session, scope: scope) { _ in }
    }

    private static func names(in tree: LayerChain, _ snapshots: SnapshotStore) throws -> Set<String> {
        Set(try snapshots.tree(of: tree).root.children.map { String(decoding: $0.name, as: UTF8.self) })
    }

    @Test func `new include patterns reuse files that were already synced, and select only their own`() async throws {
        try await Self.with { sources, snapshots, directory in
            let client = Self.client(of: directory, sharedKey: "key")
            let first = try await Self.tree(sources, client, ["ignored", "large"])
            let second = try await Self.tree(sources, client, ["large", "small"])
            #expect(client.syncs.last == ["small"])
            #expect(try Self.names(in: second, snapshots) == ["large", "small"])
            #expect(try Self.names(in: first, snapshots) == ["ignored", "large"])
            // The snapshot of the first patterns is unchanged.
            #expect(try await Self.tree(sources, client, ["ignored", "large"]) == first)
            #expect(client.syncs.last == [])
        }
    }

    @Test func `after a revocation, a client without digests sends its files again`() async throws {
        try await Self.with { _, snapshots, directory in
            let client: DirectorySession = Self.client(of: directory, sharedKey: "key", listsDigests: false)
            // Small files are sent anyway, as samples.
            try Self.shell("truncate -s 4M large; for n in $(seq 300); do echo same > f$n; done", in: directory)
            for generation: Int64 in [0, 0, 7] {
                let sources: LocalSources = try LocalSources(
                    root: directory + ".contexts", snapshots: snapshots, revocation: { _ in generation })
                try await Self.expectExact(sources, client, snapshots, directory)
            }
            #expect(client.syncs.map { $0.contains("large") } == [true, false, true])
        }
    }

    @Test func `a sync with new include patterns starts from the most recently used context`() async throws {
        try await Self.with { sources, _, directory in
            let client = Self.client(of: directory, sharedKey: "key")
            for patterns in [["ignored"], ["large"], ["ignored"], ["ignored", "small"]] {
                _ = try await Self.tree(sources, client, patterns)
            }
            #expect(client.syncs.last == ["small"])
        }
    }

    @Test func `a context is not reused under another shared key or name, or without a key`() async throws {
        try await Self.with { sources, _, directory in
            let client = Self.client(of: directory, sharedKey: "key")
            _ = try await Self.tree(sources, client, ["large"])
            _ = try await Self.tree(sources, client, ["large", "small"], name: "other")
            #expect(client.syncs.last == ["large", "small"])
            for key in ["another", ""] {
                let stranger = Self.client(of: directory, sharedKey: key)
                _ = try await Self.tree(sources, stranger, ["large"])
                _ = try await Self.tree(sources, stranger, ["large", "small"])
                #expect(stranger.syncs.first == ["large"])
                let isKept = !key.isEmpty
                #expect(
                    stranger.syncs.last
                        == (isKept ? ["small"] : ["large", "small"]))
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
            #expect(stranger.syncs.last == [])
        }
    }

    @Test(arguments: ["key", ""])
    func `a kept context belongs to one scope`(sharedKey: String) async throws {
        try await Self.with { sources, _, directory in
            try Data(count: Int(LocalSources.keylessBytesMin)).write(to: URL(fileURLWithPath: directory + "/large"))
            let (client, paths) = (Self.client(of: directory, sharedKey: sharedKey), ["", "a", "a/pr", "b"])
            for expected: Set<String> in [["large"], []] {
                for path in paths {
                    _ = try await Self.tree(sources, client, ["large"], scope: try #require(CacheScope(path)))
                    #expect(client.syncs.last == expected, "\(path)")
                }
            }
            #expect(await sources.usage().map(\.directory.scopePath).sorted() == paths)
        }
    }

    private static func shell(_ script: String, in directory: String) throws {
        try #require(system("set -e; cd \(directory); \(script)") == 0)
    }

    /// Expects that a sync gives the entries that a scan of the client's directory finds.
    private static func expectExact(
        _ sources: LocalSources, _ client: DirectorySession, _ snapshots: SnapshotStore, _ directory: String
    ) async throws {
        let layer = try await tree(sources, client, []).layers[0].id
        #expect(try LayerInspector(of: snapshots).verify(layer).isEmpty)
        let scanned = try snapshots.manifest(of: snapshots.importDirectory(directory).id)
        #expect(try Array(snapshots.manifest(of: layer).entries.dropFirst()) == scanned.entries)
    }

    @Test(arguments: [false, true])
    func `every kind of entry arrives, and so does a change of metadata alone`(listsDigests: Bool) async throws {
        try await Self.with { sources, snapshots, directory in
            let client = Self.client(of: directory, sharedKey: "key", listsDigests: listsDigests)
            for change in [
                "mkdir a; seq 300000 > a/b; ln a/b a-b; ln -s a link; mkfifo fifo; mknod null c 1 3; : > empty",
                "truncate -s 2M hole; touch -d @-1.25 small", "chmod 1777 a; chown -h 5:6 a link; chmod 4755 large",
                "setfattr -n user.k -v 1 a large", "setfattr -n user.k -v 2 a large", "setfattr -x user.k a large",
                "cp -p a-b copy; mv copy a-b", "rm -r a; echo file > a",
                "for n in $(seq 40); do echo $n > f$n; truncate -s 1100k f$n; done",
            ] {
                try Self.shell(change, in: directory)
                try await Self.expectExact(sources, client, snapshots, directory)
            }
        }
    }

    /// BuildKit 0.32 sets a file's owner after its attributes, and Linux then removes the capabilities.
    @Test func `a context has neither file capabilities nor attributes of overlayfs`() async throws {
        try await Self.with { sources, snapshots, directory in
            let capability = "-n security.capability -v 0x0100000200040000000000000000000000000000"
            try Self.shell("setfattr \(capability) small; setfattr -n user.overlay.redirect -v /x small", in: directory)
            let tree = try await Self.tree(sources, Self.client(of: directory, sharedKey: "key"), [])
            #expect(try snapshots.tree(of: tree).lookup("small")?.entry.attributes == [])
        }
    }

    @Test(arguments: ["@0", "@-2", "@1700000000"], [false, true])
    func `an edit that keeps the size and a whole-second time arrives`(time: String, listsDigests: Bool) async throws {
        try await Self.with { sources, snapshots, directory in
            let client: DirectorySession = Self.client(of: directory, sharedKey: "key", listsDigests: listsDigests)
            try Self.shell("seq 99999 > large", in: directory)
            for version in [1, 1, 2] {
                try Self.shell("{ echo \(version); seq 9999; } > lock; touch -d \(time) lock", in: directory)
                try await Self.expectExact(sources, client, snapshots, directory)
            }
            // Only a client without digests sends the unchanged file, and no client sends one with a precise time.
            #expect(client.syncs[1].contains("lock") != listsDigests)
            #expect(!client.syncs[1].contains("large"))
        }
    }

    /// The difference between two directories of 200 files, apart from the content of the last file.
    enum Twin: CaseIterable { case lastFileIsNewest, timesAreWholeSeconds, mostTimesDiffer }

    @Test(arguments: [("key", Twin.lastFileIsNewest)] + Twin.allCases.map { ("", $0) })
    func `one differing file reveals a large lookalike directory`(sharedKey: String, twin: Twin) async throws {
        try await Self.with { sources, snapshots, directory in
            let client = Self.client(of: directory, sharedKey: sharedKey, listsDigests: false)
            try Self.shell("truncate -s 4M large; touch -d @5.5 large", in: directory)
            for (round, text) in ["from-web", "from-web", "from-api"].enumerated() {
                for number in 100..<300 {
                    try Data((number == 299 ? text : "the same").utf8).write(
                        to: URL(filePath: "\(directory)/f\(number)"))
                    var time = timespec(tv_sec: twin == .lastFileIsNewest ? number : 1000 - number, tv_nsec: 7)
                    if twin == .timesAreWholeSeconds { time.tv_nsec = 0 }
                    if twin == .mostTimesDiffer, text == "from-api", number < 210 { time.tv_nsec = 8 }
                    utimensat(AT_FDCWD, "\(directory)/f\(number)", [time, time], 0)
                }
                try await Self.expectExact(sources, client, snapshots, directory)
                #expect(client.syncs.last?.contains("large") == (round != 1))
            }
        }
    }

    @Test(arguments: [false, true])
    func `concurrent syncs send their shared files once, and no file that none selects`(listsDigests: Bool) async throws
    {
        try await Self.with { sources, snapshots, directory in
            try Self.shell("seq 99999 > large; for n in $(seq 8); do echo $n > own$n; done", in: directory)
            let client = Self.client(of: directory, sharedKey: "key", listsDigests: listsDigests)
            try await withThrowingDiscardingTaskGroup { group in
                for own in (1...8).map({ "own\($0)" }) {
                    group.addTask {
                        let names = try Self.names(in: await Self.tree(sources, client, ["large", own]), snapshots)
                        #expect(names == ["large", own])
                    }
                }
            }
            #expect(client.syncs.joined().sorted() == ["large"] + (1...8).map { "own\($0)" })
        }
    }

    @Test func `entries outside the wanted patterns are recorded as metadata only`() async throws {
        try await Self.with { sources, snapshots, directory in
            try Self.shell("mkdir d; echo 1 > d/a; ln large zlink; echo foreign > .fsutil-metadata", in: directory)
            let client = Self.client(of: directory, sharedKey: "key")
            var request = DirectoryRequest(name: "context")
            request.contentPatterns = ["d/*", "zlink"]
            let tree = try await sources.tree(request, hint: "", session: client, scope: .root) { _ in }
            #expect(client.syncs == [["d/a", "zlink"]])
            #expect(try Self.names(in: tree, snapshots) == [".fsutil-metadata", "d", "zlink"])
            let list = try #require(try snapshots.storedPath(of: ".fsutil-metadata", in: tree.layers[0].id))
            var (rest, paths) = (try Data(contentsOf: URL(filePath: list))[...], [String]())
            while !rest.isEmpty {
                let count = rest.prefix(4).reversed().reduce(0) { $0 << 8 | Int($1) }
                paths.append(try Fsutil_Types_Stat(serializedBytes: Data(rest.dropFirst(4).prefix(count))).path)
                rest = rest.dropFirst(4 + count)
            }
            #expect(paths == ["d", "d/a", "ignored", "large", "small", "zlink"])
        }
    }

    @Test func `the directories of a bake of fifty targets are all remembered`() async throws {
        try await Self.with { sources, _, directory in
            let client = Self.client(of: directory, sharedKey: "key")
            for number in Array(0..<150) + [0] { _ = try await Self.tree(sources, client, [], name: "\(number)") }
            #expect(client.syncs.last == [])
        }
    }

    @Test(arguments: [-5, 0, 5])
    func `a large file has one digest, whatever size was listed for it`(error: Int64) async throws {
        try await Self.with { _, snapshots, _ in
            let staged = try StagedLayer(in: snapshots, chargedTo: nil)
            defer { staged.remove() }
            let bytes = (0..<1_200_000).map { UInt8(truncatingIfNeeded: $0 > 900_000 ? 0 : $0 &* $0 >> 7) }
            var file = staged.file(expectedSize: Int64(bytes.count) + error)
            for start in stride(from: 0, to: bytes.count, by: 32_768) {
                try bytes[start...].prefix(32_768).withUnsafeBytes { try staged.write($0, at: file.size, to: &file) }
            }
            #expect(try staged.finish(file) == staged.add(bytes))
        }
    }

    @Test func `a guest's many contexts do not evict that of its team`() async throws {
        try await Self.with { _, snapshots, directory in
            let sources = try LocalSources(root: directory + ".contexts", snapshots: snapshots, entriesMax: 8)
            let (main, client) = (try #require(CacheScope("shop/main")), Self.client(of: directory, sharedKey: "key"))
            _ = try await Self.tree(sources, client, ["small"], scope: main)
            let guest = try #require(CacheScope("shop/main/pr-1"))
            for number in 0..<8 {
                _ = try await Self.tree(sources, client, ["small"], name: "\(number)", scope: guest)
            }
            _ = try await Self.tree(sources, client, ["small"], scope: main)
            #expect(client.syncs.last == [])
        }
    }
}
