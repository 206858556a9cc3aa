internal import Transfer

/// Writes canonical tar headers: ustar, plus PAX records only for values that ustar cannot represent.
///
/// The diff ids of layers are digests of these bytes, so the output must never change between releases.
package enum TarWriter {
    private static let blockBytes = 512
    private static let nameBytes = 100

    /// The end marker: two blocks of zeros.
    package static let endMark = [UInt8](repeating: 0, count: 2 * blockBytes)

    /// Returns an entry's header, preceded by a PAX header if necessary.
    ///
    /// Names are written as given, so directories need a trailing `/`. With `marksUTF8`, a PAX record repeats each
    /// non-ASCII name, which tells readers on Windows that it is UTF-8. Layers do not use this.
    /// `type` replaces the entry's type flag, also with one that has no `TarEntry.Kind`.
    package static func header(_ entry: TarEntry, type: UInt8? = nil, marksUTF8: Bool = false) -> [UInt8] {
        var records: [(key: [UInt8], value: [UInt8])] = []
        func record(_ key: String, _ value: some Collection<UInt8>) { records.append((Array(key.utf8), Array(value))) }
        func needsRecord(_ name: [UInt8]) -> Bool {
            name.count > nameBytes || marksUTF8 && name.contains { $0 >= 0x80 }
        }
        if needsRecord(entry.linkName) { record("linkpath", entry.linkName) }
        if needsRecord(entry.name) { record("path", entry.name) }
        if entry.uid > 0o7777777 { record("uid", String(entry.uid).utf8) }
        if entry.gid > 0o7777777 { record("gid", String(entry.gid).utf8) }
        if entry.size > 0o77777777777 { record("size", String(entry.size).utf8) }
        let needsTime = entry.modified.nanoseconds != 0 || !(0...0o77777777777).contains(entry.modified.seconds)
        if needsTime { record("mtime", text(entry.modified).utf8) }
        for attribute in entry.attributes {
            records.append((Array("SCHILY.xattr.".utf8) + escaped(attribute.name), attribute.value))
        }
        var bytes: [UInt8] = []
        if !records.isEmpty {
            records.sort { $0.key.lexicographicallyPrecedes($1.key) }
            let data = records.flatMap { Self.record($0.key, $0.value) }
            let name = entry.name.prefix(nameBytes - 20).filter { $0 != UInt8(ascii: "/") }
            var pax = TarEntry(name: Array("PaxHeaders.0/".utf8) + name, kind: .file)
            pax.mode = 0o644
            pax.size = Int64(data.count)
            bytes += block(pax, type: UInt8(ascii: "x"))
            bytes += data
            bytes += padding(pax.size)
        }
        return bytes + block(entry, type: type ?? entry.kind.rawValue)
    }

    /// Returns the zeros that pad `size` bytes to a whole block.
    package static func padding(_ size: Int64) -> [UInt8] { [UInt8](repeating: 0, count: Int(TarReader.padding(size))) }

    private static func block(_ entry: TarEntry, type: UInt8) -> [UInt8] {
        var block = [UInt8](repeating: 0, count: blockBytes)
        func put(_ bytes: some Collection<UInt8>, at offset: Int) {
            block.replaceSubrange(offset..<offset + bytes.count, with: bytes)
        }
        func octal(_ number: UInt64, at offset: Int, digits: Int) {
            let text = String(number, radix: 8)
            // A value that does not fit is in a PAX record, which takes precedence.
            guard text.utf8.count <= digits else { return put(Array(repeating: 0x30, count: digits), at: offset) }
            put(Array(repeating: 0x30, count: digits - text.utf8.count) + Array(text.utf8), at: offset)
        }
        put(entry.name.prefix(nameBytes), at: 0)
        octal(UInt64(entry.mode), at: 100, digits: 7)
        octal(UInt64(entry.uid), at: 108, digits: 7)
        octal(UInt64(entry.gid), at: 116, digits: 7)
        octal(UInt64(entry.size), at: 124, digits: 11)
        octal(UInt64(max(0, entry.modified.seconds)), at: 136, digits: 11)
        put(Array(repeating: 32, count: 8), at: 148)
        block[156] = type
        put(entry.linkName.prefix(nameBytes), at: 157)
        put(Array("ustar".utf8) + [0, 0x30, 0x30], at: 257)
        octal(UInt64(entry.major), at: 329, digits: 7)
        octal(UInt64(entry.minor), at: 337, digits: 7)
        let sum = block.reduce(UInt64(0)) { $0 + UInt64($1) }
        octal(sum, at: 148, digits: 6)
        block[154] = 0
        return block
    }

    /// Formats "length key=value\n", where the length includes its own digits.
    package static func record(_ key: [UInt8], _ value: [UInt8]) -> [UInt8] {
        let rest = key.count + value.count + 3
        var length = rest
        while String(length).utf8.count + rest != length { length = String(length).utf8.count + rest }
        return Array("\(length) ".utf8) + key + [UInt8(ascii: "=")] + value + [UInt8(ascii: "\n")]
    }

    /// Formats seconds, with a fraction that has no trailing zeros.
    static func text(_ time: FileTime) -> String {
        var (seconds, nanoseconds) = (time.seconds, time.nanoseconds)
        guard nanoseconds > 0 else { return String(seconds) }
        var sign = ""
        if seconds < 0 {
            // -2 s plus 0.75 s is -1.25 s.
            sign = "-"
            seconds = -(seconds + 1)
            nanoseconds = 1_000_000_000 - nanoseconds
        }
        var digits = String(nanoseconds)
        digits = String(repeating: "0", count: 9 - digits.count) + digits
        while digits.hasSuffix("0") { digits.removeLast() }
        return "\(sign)\(seconds).\(digits)"
    }

    /// Escapes an attribute name like GNU tar: `=`, which ends a PAX key, as %3D, and `%` as %25.
    private static func escaped(_ name: [UInt8]) -> [UInt8] {
        guard name.contains(where: "%=".utf8.contains) else { return name }
        return name.replacing("%".utf8, with: "%25".utf8).replacing("=".utf8, with: "%3D".utf8)
    }
}
