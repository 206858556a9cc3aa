internal import ArchiveFixtures
internal import OCI
internal import Testing
internal import Transfer

@testable internal import Archive

@Suite struct TarWriterTests {
    @Test func `layer headers keep the exact bytes that diff ids depend on`() {
        var file = TarEntry(name: Array(("d/" + String(repeating: "n", count: 120)).utf8), kind: .file)
        (file.mode, file.uid, file.gid, file.size) = (0o4755, 70_000_000, 5, 3)
        file.modified = FileTime(seconds: -2, nanoseconds: 750_000_000)
        file.attributes = [ExtendedAttribute(name: Array("user.a=b%".utf8), value: [0, 255])]
        var link = TarEntry(name: Array("é".utf8), kind: .symlink)
        (link.mode, link.linkName, link.modified.seconds) = (0o777, Array("d".utf8), 1_700_000_000)
        var device = TarEntry(name: Array("c".utf8), kind: .characterDevice)
        (device.mode, device.gid, device.major, device.minor) = (0o600, 6, 1, 3)
        let headers = [file, link, device].flatMap { TarWriter.header($0) }
        #expect(
            Digest.of(headers).hex == "379b9c77465d4a89a89576a623a807088b189fd9c9fbfd52b4c95840b92f22d3",
            "nodes of other releases, and registries, know layers by digests of these bytes")
    }

    @Test(arguments: [false, true])
    func `written entries are read back unchanged`(marksUTF8: Bool) throws {
        var entry = TarEntry(name: Array("é/\(String(repeating: "x", count: 300))".utf8), kind: .symlink)
        (entry.mode, entry.uid, entry.gid) = (0o777, .max, 1)
        entry.linkName = Array("ü".utf8)
        entry.modified = FileTime(seconds: -1, nanoseconds: 1)
        entry.attributes = [ExtendedAttribute(name: Array("trusted.a=%3D".utf8), value: Array("\n=".utf8))]
        var reader = TarReader(ArchiveStream(ArchiveBytes(TarWriter.header(entry, marksUTF8: marksUTF8))))
        let read = try #require(try reader.next())
        #expect(read.name == entry.name && read.linkName == entry.linkName && read.kind == .symlink)
        #expect(read.mode == entry.mode && read.uid == .max && read.gid == 1)
        #expect(read.modified == entry.modified && read.attributes == entry.attributes)
        #expect(try reader.next() == nil)
    }

    @Test func `non-ASCII names are marked as UTF-8 on request`() {
        var entry = TarEntry(name: Array("é".utf8), kind: .file)
        #expect(TarWriter.header(entry).count == TarReader.blockBytes)
        #expect(TarWriter.header(entry, marksUTF8: true).count == 3 * TarReader.blockBytes)
        entry.name = Array("e".utf8)
        #expect(TarWriter.header(entry, marksUTF8: true).count == TarReader.blockBytes)
    }
}
