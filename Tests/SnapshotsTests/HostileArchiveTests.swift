internal import Archive
import ArchiveFixtures
internal import ClusterModel
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Archives that attack the layer import; `HostileTarTests` covers attacks on the tar reader.
@Suite struct HostileArchiveTests {
    @Test func `implicit parent directories count towards the entry limit`() throws {
        func add(_ depth: Int, to layout: inout ArchiveLayout) throws {
            let name = (0..<depth).map { "\(depth)-\($0)/" }.joined() + "p"
            try layout.add(TarEntry(name: Array(name.utf8), kind: .fifo), content: nil)
        }
        var layout = ArchiveLayout(over: MergedTree(), entriesMax: 100)
        try add(59, to: &layout)
        // Repeated directories are not counted again.
        try add(59, to: &layout)
        #expect(throws: ArchiveError.self) { try add(50, to: &layout) }
    }

    @Test func `paths, link targets and attributes share one size limit`() throws {
        let attribute = ExtendedAttribute(name: Array("user.a".utf8), value: [UInt8](repeating: 1, count: 400))
        func member(_ name: String, link: Int = 0, attributes: Int = 0) -> TarEntry {
            var member = TarEntry(name: Array(name.utf8), kind: link > 0 ? .symlink : .fifo)
            member.linkName = [UInt8](repeating: 97, count: link)
            member.attributes = Array(repeating: attribute, count: attributes)
            return member
        }
        let lists = [
            [member("a", attributes: 2), member("b", attributes: 1)], [member("a", link: 600), member("b", link: 600)],
            [
                member(String(repeating: "a", count: 200) + "/" + String(repeating: "b", count: 200) + "/p"),
                member("b"),
            ],
        ]
        for (index, members) in lists.enumerated() {
            #expect(throws: ArchiveError.self, "list \(index)") {
                var layout = ArchiveLayout(over: MergedTree(), metadataBytesMax: 1_000)
                for member in members { try layout.add(member, content: nil) }
            }
        }
        #expect(throws: ArchiveError.self) {
            var layout = ArchiveLayout(over: MergedTree())
            try layout.add(member("l", link: LayerManifest.pathBytesMax + 1), content: nil)
        }
    }

    @Test func `the entries that wait for the lower layers are limited in number and size`() throws {
        let header = TarWriter.header(TarEntry(name: Array("0123456789".utf8), kind: .fifo))
        func read(entriesMax: Int, bytesMax: Int) throws -> Int {
            let stream = ArchiveStream(ArchiveBytes(header + header + header))
            return try ArchiveEntries(stream, entriesMax: entriesMax, metadataBytesMax: bytesMax) { _, _ in .empty }
                .members.count
        }
        #expect(try read(entriesMax: 3, bytesMax: 30) == 3)
        #expect(throws: ArchiveError.self) { try read(entriesMax: 2, bytesMax: 30) }
        #expect(throws: ArchiveError.self) { try read(entriesMax: 3, bytesMax: 29) }
    }

    @Test func `symbolic links cannot create a path beyond the maximum length`() throws {
        let long = Array(repeatElement(String(repeating: "d", count: 200), count: 15).joined(separator: "/").utf8)
        func link(_ name: String, _ kind: TarEntry.Kind, to target: [UInt8]) -> TarEntry {
            var member = TarEntry(name: Array(name.utf8), kind: kind)
            member.linkName = target
            return member
        }
        var layout = ArchiveLayout(over: MergedTree())
        try layout.add(link("l", .symlink, to: long), content: nil)
        // A hard link to the symbolic link, at its own target, doubles the depth.
        try layout.add(link("l/l", .hardlink, to: Array("l".utf8)), content: nil)
        #expect(throws: ArchiveError.self) {
            try layout.add(link("l/l/l", .hardlink, to: Array("l".utf8)), content: nil)
        }
    }

    @Test func `a hard link to a symbolic link that replaces an opaque directory is kept as a parent`() throws {
        let members: [(name: String, kind: TarEntry.Kind, target: String)] = [
            ("real", .directory, ""), ("link", .symlink, "real"), ("old/.wh..wh..opq", .fifo, ""),
            ("old", .hardlink, "link"), ("old/pipe", .fifo, ""),
        ]
        var layout = ArchiveLayout(over: MergedTree())
        for (name, kind, target) in members {
            var member = TarEntry(name: Array(name.utf8), kind: kind)
            member.linkName = Array(target.utf8)
            try layout.add(member, content: nil)
        }
        let layer = try layout.finish()
        #expect(layer.entries.map(\.displayPath) == ["/link", "/old", "/real", "/real/pipe"])
        #expect(layer.entry(at: Array("old".utf8))?.kind == .hardlink(target: Array("link".utf8)))
    }

    @Test func `all sample archive formats are imported`() throws {
        let layers = try ArchiveSamples.all().map { try SnapshotDecoding.layer(ofArchive: $0) }
        let holes = layers.flatMap(\.entries).filter { $0.path == Array("holes".utf8) }
        let sizes = holes.map { entry -> Int64 in if case .file(let size, _) = entry.kind { size } else { -1 } }
        #expect(sizes == [140_005, 140_002, 140_002])
        // The last two sparse files have identical content.
        #expect(Set(holes.suffix(2).map(\.kind)).count == 1)
        let extended = try #require(layers.flatMap(\.entries).first(where: { $0.gid == .max }))
        #expect(extended.modified == FileTime(seconds: -2, nanoseconds: 750_000_000))
        #expect(extended.attributes.map(\.value) == [[0, 255], []])
    }

    @Test(arguments: UInt64(0)..<12)
    func `mutated headers with valid checksums yield a layer or an error`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        for archive in ArchiveSamples.all() {
            for _ in 0..<10 {
                var bytes = archive
                for _ in 0..<Int.random(in: 1...4, using: &random) {
                    let start = Int.random(in: 0..<bytes.count, using: &random)
                    let value = [0, 0x7F, 0x80, 0xFF, UInt8.random(in: 0...255, using: &random)].randomElement(
                        using: &random)
                    let width = Int.random(in: 1...12, using: &random)
                    for index in start..<min(bytes.count, start + width) { bytes[index] = value ?? 0 }
                }
                ArchiveSamples.repairChecksums(&bytes)
                guard let layer = try? SnapshotDecoding.layer(ofArchive: bytes) else { continue }
                #expect(try LayerManifest(decoding: layer.encoded()) == layer)
            }
        }
    }
}
