internal import Archive
internal import CDeflate
internal import CZstd
internal import Transfer

/// Small archives for tests and fuzzing, in every format that the reader supports.
package enum ArchiveSamples {
    /// Returns archives with every entry type and every encoding of names, numbers, attributes and holes; two are
    /// compressed.
    package static func all() -> [[UInt8]] {
        let kinds =
            member("d/", .directory) + member("d/f", .file, content: [1, 2, 3]) + member("d/h", .hardlink, link: "d/f")
            + member("lib/l", .symlink, link: "../d") + member("usr/p", .fifo)
        let others =
            member("lib/l", .symlink, link: "/d") + member("lib/l/deep/c", .characterDevice)
            + member("usr/.wh.gone", .file) + member("d/.wh..wh..opq", .file)
        return [
            kinds, others + TarWriter.endMark, compressed(kinds + others), extendedFile, longNames, listedHoles,
            mappedHoles, headerHoles, gzipped(kinds + others),
        ]
    }

    /// A file that only PAX records can describe.
    private static var extendedFile: [UInt8] {
        let attributes = [
            ExtendedAttribute(name: Array("user.a=b%".utf8), value: [0, 255]),
            ExtendedAttribute(name: Array("user.empty".utf8), value: []),
        ]
        var entry = TarEntry(name: Array(repeatElement("n", count: 120).joined().utf8), kind: .file)
        (entry.mode, entry.uid, entry.gid, entry.size) = (0o6755, 70_000_000, .max, 2)
        entry.modified = FileTime(seconds: -2, nanoseconds: 750_000_000)
        entry.attributes = attributes
        return TarWriter.header(entry) + padded([4, 5])
    }

    /// Long names in the GNU format.
    private static var longNames: [UInt8] {
        let name = Array(repeatElement("g", count: 130).joined().utf8) + [0]
        return header("././@LongLink", UInt8(ascii: "L"), size: name.count) + padded(name)
            + header("././@LongLink", UInt8(ascii: "K"), size: name.count) + padded(name)
            + member("short", .symlink, link: "short")
    }

    /// A sparse file in PAX format 1.0, whose data starts with the extent list.
    private static var listedHoles: [UInt8] {
        let list = padded(Array("2\n0\n3\n140000\n2\n".utf8))
        let records = pax([
            ("GNU.sparse.major", "1"), ("GNU.sparse.minor", "0"), ("GNU.sparse.name", "holes"),
            ("GNU.sparse.realsize", "140005"),
        ])
        let stored = list + [1, 2, 3, 4, 5]
        return records + header("GNUSparseFile.0/holes", TarEntry.Kind.file.rawValue, size: stored.count)
            + padded(stored)
    }

    /// A sparse file in PAX format 0.1, whose extents are in a PAX record.
    private static var mappedHoles: [UInt8] {
        let records = pax([
            ("GNU.sparse.map", "0,3,140000,2"), ("GNU.sparse.name", "holes"), ("GNU.sparse.size", "140002"),
            ("mtime", "1700000000.5"), ("size", "5"),
        ])
        return records + header("GNUSparseFile.0/holes", TarEntry.Kind.file.rawValue, size: 5)
            + padded([1, 2, 3, 4, 5])
    }

    /// A sparse file in the old GNU format, with extents in the header and numbers in base 256.
    private static var headerHoles: [UInt8] {
        var block = header("holes", UInt8(ascii: "S"), size: 5)
        func put(_ number: UInt64, at offset: Int) {
            block[offset] = 0x80
            for index in 0..<8 {
                block[offset + 4 + index] = UInt8(truncatingIfNeeded: number >> UInt64(56 - 8 * index))
            }
        }
        for (index, number) in [0, 3, 140_000, 2].enumerated() { put(UInt64(number), at: 386 + 12 * index) }
        put(140_002, at: 483)
        block.replaceSubrange(257..<265, with: Array("ustar  ".utf8) + [0])
        repairChecksums(&block)
        return block + padded([1, 2, 3, 4, 5])
    }

    private static func pax(_ records: [(key: String, value: String)]) -> [UInt8] {
        let data = records.flatMap { TarWriter.record(Array($0.key.utf8), Array($0.value.utf8)) }
        return header("PaxHeaders.0/x", UInt8(ascii: "x"), size: data.count) + padded(data)
    }

    private static func member(
        _ name: String, _ type: TarEntry.Kind, link: String = "", content: [UInt8] = []
    ) -> [UInt8] {
        header(name, type.rawValue, link: link, size: content.count) + padded(content)
    }

    private static func header(_ name: String, _ type: UInt8, link: String = "", size: Int) -> [UInt8] {
        var entry = TarEntry(name: Array(name.utf8), kind: .file)
        entry.mode = 0o644
        entry.linkName = Array(link.utf8)
        entry.size = Int64(size)
        if type == TarEntry.Kind.characterDevice.rawValue { (entry.major, entry.minor) = (1, 3) }
        return TarWriter.header(entry, type: type)
    }

    private static func padded(_ content: [UInt8]) -> [UInt8] { content + TarWriter.padding(Int64(content.count)) }

    private static func compressed(_ bytes: [UInt8]) -> [UInt8] {
        [UInt8](unsafeUninitializedCapacity: ZSTD_compressBound(bytes.count)) { buffer, count in
            let size = ZSTD_compress(buffer.baseAddress, buffer.count, bytes, bytes.count, 3)
            precondition(ZSTD_isError(size) == 0, "\(bytes.count) bytes are not compressed: \(size)")
            count = size
        }
    }

    /// Compresses `bytes` into one gzip member.
    package static func gzipped(_ bytes: [UInt8]) -> [UInt8] {
        let compressor = libdeflate_alloc_compressor(6)
        defer { libdeflate_free_compressor(compressor) }
        let capacity = libdeflate_gzip_compress_bound(compressor, bytes.count)
        return [UInt8](unsafeUninitializedCapacity: capacity) { buffer, count in
            count = libdeflate_gzip_compress(compressor, bytes, bytes.count, buffer.baseAddress, capacity)
        }
    }

    /// Corrects the checksum of every header in `bytes`, so that the reader parses the mutated fields.
    package static func repairChecksums(_ bytes: inout [UInt8]) {
        let block = TarReader.blockBytes
        for start in stride(from: 0, to: bytes.count / block * block, by: block)
        where bytes[(start + 257)..<(start + 262)].elementsEqual(Array("ustar".utf8)) {
            let field = (start + 148)..<(start + 156)
            let digits = String(TarReader.checksum(of: Array(bytes[start..<start + block])), radix: 8)
            let text = String(repeating: "0", count: 6 - digits.utf8.count) + digits
            bytes.replaceSubrange(field, with: Array(text.utf8) + [0, 32])
        }
    }
}
