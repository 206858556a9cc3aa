internal import FileSync
internal import Files
internal import Foundation
internal import Glibc
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Testing

@Suite struct DirectorySyncTests {
    /// A tree with every kind of entry and names that sort differently as text and by component.
    private static func torture() throws -> TestTree {
        let tree = try TestTree()
        try tree.directory("a")
        try tree.file("a/b", "below a")
        try tree.file("a-b", "minus sorts before slash as text")
        try tree.file("a.txt", "")
        try tree.directory("deep/er/est", mode: 0o711)
        try tree.file("deep/er/est/file", String(repeating: "x", count: 100_000), mode: 0o4755)
        tree.hardLink("deep/er/linked", to: "deep/er/est/file")
        try tree.directory("empty", mode: 0o1777)
        tree.symlink("link", to: "a/b")
        tree.symlink("dangling", to: "/nowhere/at/all")
        try tree.file("ünïcode 名", "names")
        try tree.file("exact", String(repeating: "y", count: DirectorySender.chunkBytes))
        mkfifo(tree.path + "/fifo", 0o600)
        mknod(tree.path + "/null", S_IFCHR | 0o666, 0x103)
        chown(tree.path + "/a-b", 12, 34)
        for (index, name) in ["a/b", "a-b", "link", "a", "deep/er"].enumerated() {
            var times = [timespec(tv_sec: 0, tv_nsec: 0), timespec(tv_sec: 1_000_000 + index, tv_nsec: 123_456_789)]
            utimensat(AT_FDCWD, "\(tree.path)/\(name)", &times, AT_SYMLINK_NOFOLLOW)
        }
        return tree
    }

    @Test func `a torture tree arrives intact`() async throws {
        let (source, target) = (try Self.torture(), try TestTree())
        let sender = DirectorySender(root: source.path)
        let first = try await Exchange.run(sender, DirectoryReceiver(root: target.path))
        #expect(try target.listing() == source.listing())
        let order = first.listed.filter { $0.hasPrefix("a") }
        #expect(order == ["a", "a/b", "a-b", "a.txt"])
    }

    @Test func `a sync applies deletions and changes`() async throws {
        let (source, target) = (try Self.torture(), try TestTree())
        let sender = DirectorySender(root: source.path)
        _ = try await Exchange.run(sender, DirectoryReceiver(root: target.path))
        try FileManager.default.removeItem(atPath: source.path + "/deep")
        try source.file("deep", "a file where a directory was")
        try FileManager.default.removeItem(atPath: source.path + "/a-b")
        try source.directory("a-b")
        try source.file("a/b", "changed")
        unlink(source.path + "/link")
        source.symlink("link", to: "elsewhere")
        _ = try await Exchange.run(sender, DirectoryReceiver(root: target.path))
        #expect(try target.listing() == source.listing())
    }

    @Test(.timeLimit(.minutes(5)))
    func `a context without new files costs one round trip`() async throws {
        let (forward, backward) = (PacketWire(), PacketWire())
        for packet in [.entry("a"), Fsutil_Types_Packet()] { forward.send(packet) }
        try await DirectoryReceiver(into: ListSink()).run(packets: forward.packets) { backward.send($0) }
        #expect(backward.sent.map(\.type) == [.packetFin] && !Task.isCancelled)
    }

    @Test func `a stored digest is used until its file is rewritten, even with the same size and time`() async throws {
        let (source, cache) = (try TestTree(), try TestTree())
        func write(_ text: String) throws {
            try source.file("small", text)
            utimensat(
                AT_FDCWD, source.path + "/small", [timespec](repeating: .init(tv_sec: 5, tv_nsec: 5), count: 2), 0)
        }
        func listed() async throws -> Digest? {
            let sender = DirectorySender(root: source.path, digests: .listed(cacheDirectory: cache.path))
            let exchange = try await Exchange.run(sender, DirectoryReceiver(into: ListSink()))
            return exchange.forward.sent.first { $0.stat.path == "small" }.flatMap { Digest(bytes: $0.data) }
        }
        try source.file("large", "")
        truncate(source.path + "/large", 64 << 20)
        try write("one")
        // The digest of a file that has just changed is not stored.
        #expect(try await listed() == Digest.of("one".utf8))
        #expect(try cache.listing().isEmpty)
        let settled = try #require(source.stat("small")).st_ctim.tv_sec + 3
        while time(nil) < settled { try await Task.sleep(for: .milliseconds(100)) }
        #expect(try await listed() == Digest.of("one".utf8))
        let name = try #require(try FileManager.default.contentsOfDirectory(atPath: cache.path).first)
        let store = URL(fileURLWithPath: cache.path + "/" + name)
        let marker = Digest.of("marker".utf8)
        try Data([UInt8](Data(contentsOf: store)).replacing(Digest.of("one".utf8).bytes, with: marker.bytes)).write(
            to: store)
        #expect(try await listed() == marker)
        try write("two")
        #expect(try await listed() == Digest.of("two".utf8))
    }

    /// fsutil's sender reads no requests while its responses go unread.
    @Test func `a list that runs far ahead of the content leaves at most 4,096 requests open`() async throws {
        let (target, forward, backward) = (try TestTree(), PacketWire(), PacketWire())
        let count: UInt32 = 4_200
        for id in 0..<count { forward.send(.entry("f\(10_000 + id)")) }
        forward.send(Fsutil_Types_Packet())
        for id in 0..<count { forward.send(.of(.packetData, id: id)) }
        forward.end()
        var (requested, ended, openMax) = (0, 0, 0)
        let (packets, recordEnd) = (forward.packets, PacketWire())
        try await DirectoryReceiver(root: target.path).run(
            packets: packets.map { packet in
                if packet.type == .packetData { recordEnd.send(packet) }
                return packet
            }
        ) { packet in
            backward.send(packet)
            guard packet.type == .packetReq else { return }
            (requested, ended) = (requested + 1, recordEnd.sent.count)
            openMax = max(openMax, requested - ended)
        }
        #expect(openMax == 4_096 && requested == count && backward.count(of: .packetFin) == 1)
    }

    @Test func `updating a file keeps the old content under its other hard links`() async throws {
        let (source, target) = (try TestTree(), try TestTree())
        try source.file("file", "one")
        let sender = DirectorySender(root: source.path)
        _ = try await Exchange.run(sender, DirectoryReceiver(root: target.path))
        let clone = try TestTree()
        link(target.path + "/file", clone.path + "/file")
        try source.file("file", "other")
        _ = try await Exchange.run(sender, DirectoryReceiver(root: target.path))
        #expect(target.text("file") == "other")
        #expect(clone.text("file") == "one")
    }

    @Test func `two hard links become separate files if the sender has two files`() async throws {
        let (source, target) = (try TestTree(), try TestTree())
        try source.file("one", "same")
        try source.file("two", "same")
        let sender = DirectorySender(root: source.path)
        _ = try await Exchange.run(sender, DirectoryReceiver(root: target.path))
        unlink(target.path + "/two")
        target.hardLink("two", to: "one")
        _ = try await Exchange.run(sender, DirectoryReceiver(root: target.path))
        #expect(target.stat("one")?.st_ino != target.stat("two")?.st_ino)
    }

    @Test func `merging keeps existing entries and applies the given owner`() async throws {
        let (source, target) = (try Self.torture(), try TestTree())
        try target.file("mine", "kept")
        try target.directory("a")
        try target.file("a/mine", "kept too")
        target.symlink("empty", to: "/etc")
        // cap_net_raw=ep; chown(2) clears it.
        let capability: [UInt8] = [1, 0, 0, 2, 0, 0x20, 0, 0] + [UInt8](repeating: 0, count: 12)
        try ExtendedAttributes.set("security.capability", to: capability, at: source.path + "/a.txt", shown: "a.txt")
        _ = try await Exchange.run(
            DirectorySender(root: source.path, times: ["a": 5_000_000_000, "": 7_000_000_000]),
            DirectoryReceiver(root: target.path, merging: true, ownership: .fixed(uid: 77, gid: 78)))
        #expect(target.text("mine") == "kept")
        #expect(target.text("a/mine") == "kept too")
        #expect(target.text("a/b") == "below a")
        #expect(target.stat("a/b")?.st_uid == 77)
        let received = try ExtendedAttributes.value(
            of: "security.capability", at: target.path + "/a.txt", shown: "a.txt")
        #expect(received?.count == capability.count)
        #expect(target.stat("deep/er/est/file").map { $0.st_mode & 0o7777 } == 0o4755)
        #expect(["a", "a/b", "a-b", "deep", "fifo"].map { target.stat($0)?.st_mtim.tv_sec } == [5, 5, 7, 7, 7])
        #expect(target.stat("empty").map { $0.st_mode & S_IFMT } == S_IFDIR)
    }

    @Test func `patterns select entries with their parents, and the owner is reset`() async throws {
        let (source, target) = (try Self.torture(), try TestTree())
        let sender = DirectorySender(
            root: source.path, include: ["deep/er/est", "a*"], exclude: ["a-b", "deep/er/est/*", "!deep/er/est/file"],
            resetsOwner: true)
        let exchange = try await Exchange.run(sender, DirectoryReceiver(root: target.path))
        #expect(exchange.listed == ["a", "a/b", "a.txt", "deep", "deep/er", "deep/er/est", "deep/er/est/file"])
        #expect(exchange.forward.sent.allSatisfy { $0.stat.uid == 0 })
    }

    @Test func `followed paths include intermediate links and their targets`() async throws {
        let (source, target) = (try TestTree(), try TestTree())
        try source.directory("real/dir")
        try source.file("real/dir/file", "found")
        source.symlink("way", to: "real")
        source.symlink("real/alias", to: "/real/dir")
        source.symlink("up", to: "../../../etc/passwd")
        try source.file("other", "was not requested")
        let sender = DirectorySender(root: source.path, followPaths: ["way/alias/file", "up", "missing"])
        let exchange = try await Exchange.run(sender, DirectoryReceiver(root: target.path))
        #expect(exchange.listed == ["real", "real/alias", "real/dir", "real/dir/file", "up", "way"])
        #expect(target.text("real/dir/file") == "found")
        let links = try ["way", "real/alias", "up"].map {
            try FileManager.default.destinationOfSymbolicLink(atPath: target.path + "/" + $0)
        }
        #expect(links == ["real", "/real/dir", "../../../etc/passwd"])
    }

    @Test func `followed paths that differ only in Unicode normalization are all sent`() async throws {
        let (source, target) = (try TestTree(), try TestTree())
        let names = ["e\u{301}", "\u{e9}"]
        for name in names { try source.file(name, "\(name.utf8.count)") }
        let sender = DirectorySender(root: source.path, followPaths: names)
        _ = try await Exchange.run(sender, DirectoryReceiver(root: target.path))
        #expect(names.map(target.text) == ["3", "2"])
    }

    @Test func `a followed link whose name starts with a combining mark is sent with its target`() async throws {
        let (source, target) = (try TestTree(), try TestTree())
        try source.directory("d")
        try source.file("\u{301}b", "found")
        source.symlink("d/\u{301}a", to: "../\u{301}b")
        let sender = DirectorySender(root: source.path, followPaths: ["d/\u{301}a"])
        _ = try await Exchange.run(sender, DirectoryReceiver(root: target.path))
        #expect(target.text("d/\u{301}a") == "found")
    }

    @Test func `Go modes and kernel modes round-trip`() {
        for type in [S_IFREG, S_IFDIR, S_IFLNK, S_IFCHR, S_IFBLK, S_IFIFO, S_IFSOCK] {
            for bits: UInt32 in [0o644, 0o755, 0o4755, 0o2711, 0o1777, 0] {
                #expect(GoFileMode.toStat(GoFileMode.fromStat(type | bits)) == type | bits)
            }
        }
        #expect(GoFileMode.fromStat(S_IFDIR | 0o755) == 2_147_484_141)
        #expect(GoFileMode.fromStat(S_IFLNK | 0o777) == 134_218_239)
    }
}
