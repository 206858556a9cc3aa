import ArchiveFixtures
internal import ClusterModel
internal import Testing
internal import Transfer

@testable internal import Archive

/// Archives with malicious numbers and lengths.
@Suite struct HostileTarTests {
    /// Returns a header of any type that declares `size` bytes of content.
    private func header(_ name: String, _ type: UInt8, size: Int) -> [UInt8] {
        var entry = TarEntry(name: Array(name.utf8), kind: .file)
        (entry.mode, entry.size) = (0o644, Int64(size))
        return TarWriter.header(entry, type: type)
    }

    private func padded(_ bytes: [UInt8]) -> [UInt8] { bytes + TarWriter.padding(Int64(bytes.count)) }

    private func file(_ content: [UInt8]) -> [UInt8] {
        header("f", TarEntry.Kind.file.rawValue, size: content.count) + padded(content)
    }

    private func pax(_ records: [UInt8]) -> [UInt8] {
        header("x", UInt8(ascii: "x"), size: records.count) + padded(records)
    }

    private func pax(_ key: String, _ value: String) -> [UInt8] {
        pax(TarWriter.record(Array(key.utf8), Array(value.utf8)))
    }

    /// Reads the entries of an archive, without their content.
    private func members(_ archive: [UInt8]) throws -> [TarEntry] {
        var reader = TarReader(ArchiveStream(ArchiveBytes(archive), maximum: 1 << 30))
        var members: [TarEntry] = []
        while let member = try reader.next() { members.append(member) }
        return members
    }

    @Test func `out-of-range timestamps are rejected`() {
        for text in ["-9223372036854775808", "-9223372036854775808.5", "9223372036854775807", "\(1 << 55)"] {
            #expect(TarReader.time(text) == nil, "\(text)")
            #expect(throws: ArchiveError.self, "\(text)") { try members(pax("mtime", text) + file([1])) }
        }
        #expect(TarReader.time("-1.25") == FileTime(seconds: -2, nanoseconds: 750_000_000))
        #expect(TarReader.time("\((1 << 55) - 1)") == FileTime(seconds: (1 << 55) - 1))
    }

    @Test(arguments: [
        "5 ab=", "6 ab=c", "7 ab=cd", "4 a\n", "0 a=b\n", "-6 a=b\n", "99999999999 a=b\n", "7 a=b\n", "a=b\n",
    ])
    func `a PAX record with a wrong length is rejected`(record: String) {
        #expect(throws: ArchiveError.self) { try members(pax(Array(record.utf8)) + file([1])) }
    }

    @Test(arguments: ["path", "linkpath"])
    func `a PAX path with a zero byte is rejected`(key: String) {
        #expect(throws: ArchiveError.self) { try members(pax(key, "a\0b") + file([1])) }
    }

    @Test(arguments: ["9223372036854775807", "1125899906842625", "-1"])
    func `an out-of-range file size is rejected`(size: String) {
        #expect(throws: ArchiveError.self) { try members(pax("size", size) + file([1])) }
    }

    /// As in lchown(2), -1 keeps the current owner, which is root.
    @Test func `negative uids wrap around, except that -1 becomes root`() throws {
        for (text, id) in [("-1", UInt32(0)), ("-2", 4_294_967_294), ("4294967294", 4_294_967_294)] {
            let member = try #require(try members(pax("uid", text) + file([1])).first)
            #expect(member.uid == id, "\(text)")
        }
    }

    @Test func `numbers that overflow their type are rejected`() {
        for key in ["uid", "gid"] {
            for number in ["4294967296", "-2147483649", "x"] {
                #expect(throws: ArchiveError.self, "\(key)=\(number)") { try members(pax(key, number) + file([1])) }
            }
        }
        for field in [108, 116, 124, 136] {
            var archive = file([1])
            archive.replaceSubrange(field..<field + 8, with: [UInt8](repeating: 0xBF, count: 8))
            ArchiveSamples.repairChecksums(&archive)
            #expect(throws: ArchiveError.self, "field at \(field)") { try members(archive) }
        }
    }

    @Test func `a sparse file whose real size differs from its data size needs an extent list`() throws {
        for size in ["1", "599", "601", "100000"] {
            for key in ["GNU.sparse.realsize", "GNU.sparse.size"] {
                #expect(throws: ArchiveError.self, "\(key)=\(size)") {
                    try members(pax(key, size) + file([UInt8](repeating: 1, count: 600)))
                }
            }
        }
        let listed = pax("GNU.sparse.size", "2000") + pax("GNU.sparse.map", "100,600")
        let sparse = try members(listed + file([UInt8](repeating: 1, count: 600)))
        #expect(sparse.map(\.size) == [2_000])
    }

    @Test func `the size limit of extended headers applies per entry`() throws {
        let comment = pax("comment", String(repeating: "c", count: 3 << 20))
        #expect(try members(comment + file([1]) + comment + file([2])).map(\.name) == [[102], [102]])
        #expect(throws: ArchiveError.self) { try members(comment + comment + file([1])) }
        let name = header("././@LongLink", UInt8(ascii: "L"), size: 3 << 20) + [UInt8](repeating: 97, count: 3 << 20)
        #expect(throws: ArchiveError.self) { try members(comment + name + file([1])) }
    }

    @Test func `an overlong number in an extent list is rejected`() throws {
        let endless = pax("GNU.sparse.major", "1") + file([UInt8](repeating: UInt8(ascii: "1"), count: 1 << 20))
        let stream = ArchiveStream(ArchiveBytes(endless), maximum: 1 << 30)
        #expect(throws: ArchiveError.self) {
            var reader = TarReader(stream)
            _ = try reader.next()
        }
        #expect(stream.position < 8 * Int64(TarReader.blockBytes))
    }

    @Test(arguments: UInt64(0)..<12)
    func `mutated headers with valid checksums yield consistent entries or an error`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        for archive in ArchiveSamples.all() {
            for _ in 0..<20 {
                var bytes = archive
                for _ in 0..<Int.random(in: 1...4, using: &random) {
                    let start = Int.random(in: 0..<bytes.count, using: &random)
                    let width = Int.random(in: 1...12, using: &random)
                    let value = [0, 0x7F, 0x80, 0xFF, UInt8.random(in: 0...255, using: &random)][
                        Int.random(in: 0..<5, using: &random)]
                    for index in start..<min(bytes.count, start + width) { bytes[index] = value }
                }
                ArchiveSamples.repairChecksums(&bytes)
                var reader = TarReader(ArchiveStream(ArchiveBytes(bytes), maximum: 16 << 20))
                while let member = try? reader.next() {
                    guard member.kind == .file else { continue }
                    var end: Int64 = 0
                    let read: Void? = try? reader.content(of: member) { piece, offset in
                        #expect(offset >= end)
                        end = offset + Int64(piece.count)
                    }
                    guard read != nil else { break }
                    #expect(end <= member.size)
                }
            }
        }
    }
}
