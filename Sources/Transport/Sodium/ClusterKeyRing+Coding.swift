package import ClusterKeys
internal import ClusterModel

/// The encoding of a ring, for exchanges over encrypted links and in `KeyRingFile`.
///
/// | size | field |
/// | --- | --- |
/// | 4 | magic `PBK2` |
/// | 16 | map key |
/// | 1, then 48 each | keys: secret 32, generation 8, retired until 8 (0: installed) |
/// | 1, then 16 each | removed keys: fingerprint 8, generation 8 |
/// | 2, then 8 each | former members; left out if there are none |
extension KeyRing where Key == ClusterKey {
    private static var magic: [UInt8] { Array("PBK2".utf8) }
    private static var entryBytes: Int { ClusterKey.byteCount + 16 }
    private static var rankBytes: Int { 16 }
    /// The maximum size of the encoding.
    package static var encodedBytesMax: Int {
        magic.count + mapKeyBytes + 2 + heldMax * entryBytes + removedMax * rankBytes + 2 + formerMembersMax * 8
    }

    package func encoded() -> [UInt8] {
        var writer = ByteWriter(capacity: 256)
        writer.append(contentsOf: Self.magic + mapKey + [UInt8(entries.count)])
        for entry in entries {
            entry.key.secret.withBytes {
                writer.append(contentsOf: UnsafeBufferPointer(start: $0, count: ClusterKey.byteCount))
            }
            writer.append(entry.generation)
            writer.append(entry.retiredUntil ?? 0)
        }
        writer.append(UInt8(removed.count))
        for rank in removed {
            writer.append(rank.fingerprint.rawValue)
            writer.append(rank.generation)
        }
        if !formerMembers.isEmpty { writer.append(words: formerMembers.sorted().map(\.rawValue)) }
        return writer.bytes
    }

    /// Reads `encoded()`; any other bytes give `KeyRingError.malformed`.
    package init(decoding bytes: [UInt8]) throws {
        let fixed = Self.magic.count + Self.mapKeyBytes
        guard bytes.count > fixed, bytes.count <= Self.encodedBytesMax, bytes.starts(with: Self.magic) else {
            throw KeyRingError.malformed("\(bytes.count) bytes without the magic number")
        }
        let count = Int(bytes[fixed])
        let removedAt = fixed + 1 + count * Self.entryBytes
        guard (1...Self.heldMax).contains(count), bytes.count > removedAt else {
            throw KeyRingError.malformed("\(count) keys in \(bytes.count) bytes")
        }
        let removedCount = Int(bytes[removedAt])
        guard removedCount <= Self.removedMax, bytes.count >= removedAt + 1 + removedCount * Self.rankBytes else {
            throw KeyRingError.malformed("\(removedCount) removed keys in \(bytes.count) bytes")
        }
        var reader = ByteReader(bytes, from: fixed + 1)
        let entries = try (0..<count).map { _ in
            let key = try ClusterKey(bytes: reader.read(count: ClusterKey.byteCount)[...])
            let (generation, until) = (try reader.read(UInt64.self), try reader.read(UInt64.self))
            return Entry(key: key, generation: generation, retiredUntil: until == 0 ? nil : until)
        }
        reader = ByteReader(bytes, from: removedAt + 1)
        let removed = try (0..<removedCount).map { _ in
            KeyRank(fingerprint: KeyFingerprint(rawValue: try reader.read()), generation: try reader.read())
        }
        let members = reader.remaining == 0 ? [] : try reader.readWords(countMax: Self.formerMembersMax)
        guard reader.remaining == 0 else { throw KeyRingError.malformed("\(reader.remaining) bytes after its end") }
        try Self.check(entries, removed)
        self.init(
            entries: entries, removed: removed, mapKey: Array(bytes[Self.magic.count..<fixed]),
            formerMembers: Set(members.map { PeerID(rawValue: $0) }))
    }

    private static func check(_ entries: [Entry], _ removed: [KeyRank]) throws {
        let names = Set(removed.map(\.fingerprint))
        guard Set(entries.map(\.fingerprint)).count == entries.count, names.count == removed.count else {
            throw KeyRingError.malformed("a duplicate key")
        }
        guard (entries.map(\.generation) + removed.map(\.generation)).allSatisfy({ $0 < generationsEnd }) else {
            throw KeyRingError.malformed("a generation out of range")
        }
        guard entries.filter(\.isRetired).allSatisfy({ names.contains($0.fingerprint) }) else {
            throw KeyRingError.malformed("a retired key that is not listed as removed")
        }
        // A removed key may be primary if it is the only one left.
        let installed = entries.filter { !$0.isRetired }
        guard !installed.isEmpty, installed.count == 1 || !installed.contains(where: { names.contains($0.fingerprint) })
        else { throw KeyRingError.malformed("no key in service, or a removed one") }
    }
}

extension ByteWriter {
    /// Appends a count of two bytes and the words.
    mutating func append(words: [UInt64]) {
        append(UInt16(words.count))
        for word in words { append(word) }
    }
}

extension ByteReader {
    /// Reads what `ByteWriter.append(words:)` has written.
    mutating func readWords(countMax: Int) throws -> [UInt64] {
        guard let count = try? Int(read(UInt16.self)), count <= countMax, remaining >= count * 8 else {
            throw KeyRingError.malformed("a list that is cut off or too long")
        }
        return try (0..<count).map { _ in try read(UInt64.self) }
    }
}
