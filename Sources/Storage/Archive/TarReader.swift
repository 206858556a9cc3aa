internal import Transfer

/// Reads the entries of a tar archive: ustar, PAX, GNU long names, and GNU and PAX sparse files.
package struct TarReader {
    /// Headers have this size, and content is padded to a multiple of it.
    package static let blockBytes = 512
    /// The maximum total size of an entry's extended headers: several times Linux's largest attributes.
    static let metadataBytesMax: Int64 = 4 << 20

    let stream: ArchiveStream
    /// The unread content bytes of the current entry.
    var unread: Int64 = 0
    private var padding: Int64 = 0
    /// The position of the header that is being parsed.
    private var headerStart: Int64 = 0

    /// Reads from the current position of `stream`, which must have no other reader.
    package init(_ stream: ArchiveStream) { self.stream = stream }

    /// Whether `block` is a tar header with a name and a valid checksum.
    package static func isHeader(_ block: [UInt8]) -> Bool {
        guard block.count == blockBytes, block[0] != 0 else { return false }
        return (try? parse(block[148..<156], at: 0)) == checksum(of: block)
    }

    /// Returns the next entry, or nil at the end of the archive.
    package mutating func next() throws -> TarEntry? {
        try skip()
        var pax: [[UInt8]: [UInt8]] = [:]
        var longName: [UInt8]?
        var longLink: [UInt8]?
        var remainingBytes = Self.metadataBytesMax
        while true {
            headerStart = stream.position
            guard let header = try nextHeader() else { return nil }
            let size = try number(header[124..<136])
            let type = header[156]
            switch type {
            case UInt8(ascii: "x"):
                for (key, value) in try records(size, &remainingBytes) { Self.keep(key, value, in: &pax) }
            case UInt8(ascii: "g"): _ = try extended(size, &remainingBytes)
            case UInt8(ascii: "L"): longName = Array(try extended(size, &remainingBytes).prefix { $0 != 0 })
            case UInt8(ascii: "K"): longLink = Array(try extended(size, &remainingBytes).prefix { $0 != 0 })
            default:
                var entry = try entry(header, type, size: size)
                if let longName { entry.name = longName }
                if let longLink { entry.linkName = longLink }
                try apply(pax, to: &entry)
                // Archives from before type flags mark directories with a trailing slash.
                if entry.kind == .file, entry.name.last == UInt8(ascii: "/") { entry.kind = .directory }
                if entry.kind != .file { entry.size = 0 }
                unread = entry.kind == .file || entry.kind == .directory ? entry.storedSize : 0
                padding = Self.padding(unread)
                if type == UInt8(ascii: "S") { try readOldSparse(header, &entry) }
                if pax[Array("GNU.sparse.major".utf8)] == [UInt8(ascii: "1")] { try readSparseMap(&entry) }
                try checkExtents(entry)
                return entry
            }
        }
    }

    /// Passes the content of the current file to `body` in pieces, each with its offset in the file.
    package mutating func content(
        of entry: TarEntry, _ body: (UnsafeRawBufferPointer, _ offset: Int64) throws -> Void
    ) throws {
        precondition(entry.kind == .file, "the content of a member of kind \(entry.kind) is asked for")
        for extent in entry.extents ?? [TarEntry.Extent(offset: 0, count: entry.storedSize)] {
            var offset = extent.offset
            try stream.read(extent.count) { piece in
                try body(piece, offset)
                offset += Int64(piece.count)
            }
            unread -= extent.count
        }
    }

    private mutating func skip() throws {
        try stream.read(unread) { _ in }
        // A layer may end without its final padding: Go's reader accepts that, and umoci wrote such layers until 2024.
        while padding > 0 {
            var taken: Int64 = 0
            guard try stream.take(atMost: padding, { taken = Int64($0.count) }) else { break }
            padding -= taken
        }
        unread = 0
        padding = 0
    }

    /// Reads a header block and verifies its checksum; returns nil at the end marker or the end of the stream.
    private func nextHeader() throws -> [UInt8]? {
        var block: [UInt8] = []
        while block.count < Self.blockBytes {
            let isMore = try stream.take(atMost: Int64(Self.blockBytes - block.count)) { block.append(contentsOf: $0) }
            guard isMore else {
                // All common readers accept an archive without an end marker.
                if block.isEmpty { return nil }
                throw ArchiveError.truncated(atByte: stream.position)
            }
        }
        if block.allSatisfy({ $0 == 0 }) { return nil }
        guard try Self.checksum(of: block) == number(block[148..<156]) else { throw malformed("its checksum is wrong") }
        return block
    }

    private func entry(_ header: [UInt8], _ type: UInt8, size: Int64) throws -> TarEntry {
        var name = Self.text(header[0..<100])
        // Any version is accepted, as in Go. GNU tar has a space instead of the 0, and timestamps in the prefix field.
        let isPOSIX = header[257..<263].elementsEqual(Array("ustar".utf8) + [0])
        let prefix = isPOSIX ? Self.text(header[345..<500]) : []
        if !prefix.isEmpty { name = prefix + [UInt8(ascii: "/")] + name }
        let isFile: Bool = type == 0 || type == UInt8(ascii: "7") || type == UInt8(ascii: "S")
        guard let kind: TarEntry.Kind = isFile ? .file : TarEntry.Kind(rawValue: type) else {
            throw ArchiveError.entry(
                name: String(decoding: name, as: UTF8.self), "type \"\(Character(UnicodeScalar(type)))\" is unknown")
        }
        var entry = TarEntry(name: name, kind: kind)
        entry.mode = UInt16(truncatingIfNeeded: try number(header[100..<108]) & 0o7777)
        entry.uid = try id(number(header[108..<116]))
        entry.gid = try id(number(header[116..<124]))
        entry.modified.seconds = try number(header[136..<148])
        entry.linkName = Self.text(header[157..<257])
        if kind == .characterDevice || kind == .blockDevice {
            entry.major = try id(number(header[329..<337]))
            entry.minor = try id(number(header[337..<345]))
        }
        entry.storedSize = size
        entry.size = size
        guard size >= 0, size <= LayerManifest.contentBytesMax else { throw malformed("its size is \(size)") }
        return entry
    }

    /// Reads the data of an extended header, and subtracts its size from the entry's `remainingBytes`.
    private func extended(_ size: Int64, _ remainingBytes: inout Int64) throws -> [UInt8] {
        guard (0...remainingBytes).contains(size) else {
            throw malformed(
                "an extended header of \(size) bytes; a member has at most \(Self.metadataBytesMax) of them together")
        }
        remainingBytes -= size
        let bytes = try stream.bytes(Int(size))
        try stream.read(Self.padding(size)) { _ in }
        return bytes
    }

    /// Parses PAX records: "length key=value\n", where the length includes itself.
    private func records(_ size: Int64, _ remainingBytes: inout Int64) throws -> [([UInt8], [UInt8])] {
        let bytes = try extended(size, &remainingBytes)
        var records: [([UInt8], [UInt8])] = []
        var position = 0
        while position < bytes.count {
            guard let space = bytes[position...].firstIndex(of: UInt8(ascii: " ")), space - position <= 10,
                let length = Int(String(decoding: bytes[position..<space], as: UTF8.self)),
                length > space - position + 1,
                length <= bytes.count - position, bytes[position + length - 1] == UInt8(ascii: "\n"),
                let equals = bytes[(space + 1)..<(position + length)].firstIndex(of: UInt8(ascii: "="))
            else { throw malformed("a PAX record is malformed") }
            records.append((Array(bytes[(space + 1)..<equals]), Array(bytes[(equals + 1)..<(position + length - 1)])))
            position += length
        }
        return records
    }

    private func apply(_ pax: [[UInt8]: [UInt8]], to entry: inout TarEntry) throws {
        let attributePrefix = Array("SCHILY.xattr.".utf8)
        for (key, value) in pax.sorted(by: { $0.key.lexicographicallyPrecedes($1.key) }) {
            if key.starts(with: attributePrefix) {
                let name = Self.unescaped(key[attributePrefix.count...])
                entry.attributes.append(ExtendedAttribute(name: name, value: value))
                continue
            }
            let text = String(decoding: value, as: UTF8.self)
            func number() throws -> Int64 {
                guard let number = Int64(text) else {
                    throw malformed("PAX \(String(decoding: key, as: UTF8.self)) is \"\(text)\"")
                }
                return number
            }
            switch String(decoding: key, as: UTF8.self) {
            case "path" where value.contains(0), "linkpath" where value.contains(0),
                "GNU.sparse.name" where value.contains(0):
                throw malformed("a PAX path contains a zero byte")
            case "path": if pax[Array("GNU.sparse.name".utf8)] == nil { entry.name = value }
            case "GNU.sparse.name": entry.name = value
            case "linkpath": entry.linkName = value
            case "uid": entry.uid = try id(number())
            case "gid": entry.gid = try id(number())
            case "mtime":
                guard let time = Self.time(text) else { throw malformed("PAX mtime is \"\(text)\"") }
                entry.modified = time
            case "size":
                entry.storedSize = try number()
                if pax[Array("GNU.sparse.realsize".utf8)] == nil, pax[Array("GNU.sparse.size".utf8)] == nil {
                    entry.size = entry.storedSize
                }
            case "GNU.sparse.realsize", "GNU.sparse.size": entry.size = try number()
            case "GNU.sparse.map":
                let numbers = text.split(separator: ",").compactMap { Int64($0) }
                entry.extents = try extents(numbers)
            default: break
            }
        }
        guard entry.storedSize >= 0, entry.storedSize <= LayerManifest.contentBytesMax else {
            throw malformed("its size is \(entry.storedSize)")
        }
    }
}

// Parsers for header fields and PAX records.
extension TarReader {
    static func padding(_ size: Int64) -> Int64 {
        (Int64(blockBytes) - size % Int64(blockBytes)) % Int64(blockBytes)
    }

    /// Sums a header's bytes, counting the checksum field as spaces.
    package static func checksum(of block: [UInt8]) -> Int64 {
        // In debug builds, a loop over a range is much slower.
        var (sum, index) = (0, 0)
        while index < block.count {
            sum += index >= 148 && index < 156 ? 32 : Int(block[index])
            index += 1
        }
        return Int64(sum)
    }

    static func text(_ field: ArraySlice<UInt8>) -> [UInt8] { Array(field.prefix { $0 != 0 }) }

    func malformed(_ why: String) -> ArchiveError { .malformedHeader(atByte: headerStart, why) }

    func number(_ field: ArraySlice<UInt8>) throws -> Int64 { try Self.parse(field, at: headerStart) }

    /// Parses an octal number, or GNU's base 256 if the top bit of the first byte is set.
    private static func parse(_ field: ArraySlice<UInt8>, at start: Int64) throws -> Int64 {
        guard let first = field.first else { return 0 }
        if first & 0x80 != 0 {
            var value: Int64 = first & 0x40 != 0 ? -1 : 0
            for (index, byte) in field.enumerated() {
                let bits = index == 0 ? (first & 0x40 != 0 ? byte | 0x80 : byte & 0x7F) : byte
                guard value >> 54 == 0 || value >> 54 == -1 else {
                    throw ArchiveError.malformedHeader(atByte: start, "a number has more than 62 bits")
                }
                value = value << 8 | Int64(bits)
            }
            return value
        }
        var value: Int64 = 0
        for byte in field.drop(while: { $0 == 32 || $0 == 0 }) {
            if byte == 32 || byte == 0 { break }
            guard (0x30...0x37).contains(byte) else {
                throw ArchiveError.malformedHeader(atByte: start, "a number is not octal")
            }
            value = value << 3 | Int64(byte - 0x30)
        }
        return value
    }

    /// Converts an owner id.
    ///
    /// Some archivers write -1 for "no owner", which becomes root, and negative numbers for ids from 2^31.
    func id(_ number: Int64) throws -> UInt32 {
        if number == -1 { return 0 }
        if let negative = Int32(exactly: number), negative < 0 { return UInt32(bitPattern: negative) }
        guard let id = UInt32(exactly: number) else { throw malformed("id \(number) is out of range") }
        return id
    }

    /// Parses "seconds.fraction", which may be negative; digits beyond nanoseconds are truncated.
    static func time(_ text: String) -> FileTime? {
        let parts = text.split(separator: ".", maxSplits: 1, omittingEmptySubsequences: false)
        guard let whole = parts.first, let seconds = Int64(whole), seconds.magnitude < 1 << 55 else { return nil }
        guard parts.count == 2 else { return FileTime(seconds: seconds) }
        let digits = parts[1].prefix(9)
        guard parts[1].allSatisfy({ $0.isASCII && $0.isNumber }) else { return nil }
        let padded = digits + String(repeating: "0", count: 9 - digits.count)
        guard let nanoseconds = UInt32(padded) else { return nil }
        guard whole.hasPrefix("-"), nanoseconds > 0 else { return FileTime(seconds: seconds, nanoseconds: nanoseconds) }
        return FileTime(seconds: seconds - 1, nanoseconds: 1_000_000_000 - nanoseconds)
    }

    /// Decodes GNU tar's escapes for `=` and `%` in attribute names.
    static func unescaped(_ name: ArraySlice<UInt8>) -> [UInt8] {
        guard name.contains(UInt8(ascii: "%")) else { return Array(name) }
        return Array(name.replacing("%3D".utf8, with: "=".utf8).replacing("%25".utf8, with: "%".utf8))
    }
}
