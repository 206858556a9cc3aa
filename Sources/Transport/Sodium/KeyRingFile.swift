package import ClusterKeys
internal import ClusterModel

/// The key ring in a node's root directory (mode 0600), with what only this node knows about it.
///
/// | size | field |
/// | --- | --- |
/// | 4 | magic `PBK3` |
/// | 2, then 8 each | the fingerprints of the key file's keys at the last start |
/// | 2, then 8 each | the member history |
/// | rest | the ring |
///
/// A file of version 2 is only the ring.
package struct KeyRingFile: Sendable {
    private static let magic: [UInt8] = Array("PBK3".utf8)
    private static let bytesMax: Int =
        8 + 8 * (ClusterKeyRing.keysMax + MemberHistory.capacity) + ClusterKeyRing.encodedBytesMax

    package let path: String
    package var ring: ClusterKeyRing
    package var members: MemberHistory = MemberHistory()
    /// Whether the key file has replaced all keys of the stored ring at this start.
    package private(set) var wasReplaced: Bool = false
    private var fileKeys: [KeyFingerprint] = []

    /// Reads the ring at `path`, applies the changes of the key file, and stores the result.
    ///
    /// A key file without any key of the ring starts a new one. Keeping the old keys would admit their holders, and would
    /// merge two clusters if the node moves from one to the other.
    package static func open(_ path: String, keyFile: ClusterKeyRing, now: UInt64) throws -> KeyRingFile {
        var file = try read(path, keyFile: keyFile) ?? KeyRingFile(path: path, ring: keyFile)
        // After many rotations, the ring has forgotten the keys of a file that nobody has changed.
        guard file.fileKeys != keyFile.keys.map(\.fingerprint) || file.ring.knows(anyOf: keyFile.keys) else {
            return file
        }
        if !file.ring.knows(anyOf: keyFile.keys) { file = try file.replaced(by: keyFile) }
        do throws(KeyRingError) {
            try file.ring.apply(keyFile: keyFile.keys, before: file.fileKeys, now: now)
        } catch {
            throw SodiumError.malformed(what: "\(error)", place: "--cluster-key-file", remedy: "nothing was changed")
        }
        file.fileKeys = keyFile.keys.map(\.fingerprint)
        try file.save()
        return file
    }

    /// Reads the ring of a node without a key file; nil if there is none.
    package static func read(_ path: String) throws -> KeyRingFile? { try read(path, keyFile: nil) }

    /// Stores the ring that a machine has got from its cluster, in place of any other.
    package static func create(_ path: String, ring: ClusterKeyRing) throws {
        try KeyRingFile(path: path, ring: ring).save()
    }

    /// Sets this ring aside, because the key file may be the wrong one, and a rotated key may be in no other file.
    ///
    /// The ring returns with its key file.
    private func replaced(by keyFile: ClusterKeyRing) throws -> KeyRingFile {
        let aside = path + ".replaced"
        var next = KeyRingFile(path: path, ring: keyFile)
        if let earlier = try? Self.read(aside, keyFile: keyFile), earlier.ring.knows(anyOf: keyFile.keys) {
            next = KeyRingFile(path: path, ring: earlier.ring, members: earlier.members, fileKeys: earlier.fileKeys)
            // First, so that a crash cannot lose the ring that is wanted.
            try next.save()
        }
        try SecretFile.write(encoded(), to: aside)
        next.wasReplaced = true
        return next
    }

    /// Writes the file atomically.
    package func save() throws { try SecretFile.write(encoded(), to: path) }

    private func encoded() -> [UInt8] {
        var writer = ByteWriter(capacity: 256)
        writer.append(contentsOf: Self.magic)
        writer.append(words: fileKeys.map(\.rawValue))
        writer.append(words: members.ids.map(\.rawValue))
        return writer.bytes + ring.encoded()
    }

    private static func read(_ path: String, keyFile: ClusterKeyRing?) throws -> KeyRingFile? {
        guard SecretFile.exists(path) else { return nil }
        let bytes = try SecretFile.read(path, bytesMax: bytesMax)
        do {
            guard bytes.starts(with: magic) else {
                let ring = try ClusterKeyRing(decoding: bytes)
                return KeyRingFile(path: path, ring: ring, fileKeys: ring.keysReplaced(by: keyFile?.keys ?? []))
            }
            var reader = ByteReader(bytes, from: magic.count)
            let fileKeys = try reader.readWords(countMax: ClusterKeyRing.keysMax)
            let members = try reader.readWords(countMax: MemberHistory.capacity)
            return KeyRingFile(
                path: path, ring: try ClusterKeyRing(decoding: Array(bytes[reader.position...])),
                members: MemberHistory(members.map { PeerID(rawValue: $0) }),
                fileKeys: fileKeys.map { KeyFingerprint(rawValue: $0) })
        } catch let error as KeyRingError {
            throw SodiumError.malformed(
                what: "\(error)", place: path, remedy: "delete it and put the cluster's current key into the key file")
        }
    }
}
