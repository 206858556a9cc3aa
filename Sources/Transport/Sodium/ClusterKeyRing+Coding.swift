package import ClusterKeys
internal import ClusterModel

/// The encoding of a ring, for exchanges over encrypted links and for the file in the root directory (mode 0600).
///
/// | size | field |
/// | --- | --- |
/// | 4 | magic `PBK2` |
/// | 16 | map key |
/// | 1, then 48 each | keys: secret 32, generation 8, retired until 8 (0: installed) |
/// | 1, then 16 each | removed keys: fingerprint 8, generation 8 |
extension KeyRing where Key == ClusterKey {
    private static var magic: [UInt8] { Array("PBK2".utf8) }
    private static var entryBytes: Int { ClusterKey.byteCount + 16 }
    private static var rankBytes: Int { 16 }
    /// The maximum size of the encoding.
    package static var encodedBytesMax: Int {
        magic.count + mapKeyBytes + 2 + heldMax * entryBytes + removedMax * rankBytes
    }

    package func encoded() -> [UInt8] {
        var writer = ByteWriter(capacity: Self.encodedBytesMax)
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
        guard removedCount <= Self.removedMax, bytes.count == removedAt + 1 + removedCount * Self.rankBytes else {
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
        try Self.check(entries, removed)
        self.init(entries: entries, removed: removed, mapKey: Array(bytes[Self.magic.count..<fixed]))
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

extension KeyRing where Key == ClusterKey {
    /// Returns the ring for a node's start: the persisted ring, plus new keys from the key file.
    ///
    /// A key in the file that the persisted ring does not know was added by an operator; if it is the file's first key,
    /// it becomes primary. A retired key stays retired even if the file still contains it.
    package static func atStart(keyFile ring: ClusterKeyRing, kept path: String, now: UInt64) throws -> ClusterKeyRing {
        guard ring.hasClusterKey, SecretFile.exists(path) else { return ring }
        var kept: ClusterKeyRing
        do {
            kept = try ClusterKeyRing(decoding: try SecretFile.read(path, bytesMax: encodedBytesMax))
        } catch let error as KeyRingError {
            throw SodiumError.malformed(
                what: "\(error)", place: path,
                remedy: "delete it and put the cluster's current key into the key file")
        }
        kept.expire(at: now)
        let known = Set(kept.entries.map(\.fingerprint)).union(kept.removed.map(\.fingerprint))
        let fresh = ring.entries.filter { !known.contains($0.fingerprint) }
        for entry in fresh { try kept.install(entry.key) }
        if let first = ring.entries.first, fresh.contains(where: { $0.fingerprint == first.fingerprint }) {
            try kept.use(first.fingerprint)
        }
        return kept
    }

    /// Writes the ring atomically to `path` with mode 0600; does nothing without a cluster key.
    package func keep(at path: String) throws {
        guard hasClusterKey else { return }
        try SecretFile.write(encoded(), to: path)
    }
}
