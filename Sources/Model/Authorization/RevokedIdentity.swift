package import ClusterModel

/// The last revocation or restoration of one name.
///
/// Unlike cache invalidations, entries are never dropped, because that would restore an identity.
package struct RevokedIdentity: ReplicatedEntry, Hashable, Decodable {
    /// The limits keep the list small: every call of a client searches it, and every change rewrites its file.
    package static let namesMax = StateLimit.revokedIdentities.capacity
    package static let nameBytesMax = 256

    /// The name of an identity; a trailing `*` matches any text.
    package let name: String
    /// Unix seconds, or more if an earlier change had a later time.
    package let generation: UInt32
    package let isRevoked: Bool

    package init(name: String, generation: UInt32, isRevoked: Bool) {
        self.name = name
        self.generation = generation
        self.isRevoked = isRevoked
    }

    package init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        name = String(decoding: try reader.readBlock("name", limit: Self.nameBytesMax), as: UTF8.self)
        generation = try reader.read()
        isRevoked = try reader.read(UInt8.self) != 0
        try reader.finish()
    }

    package var encoded: [UInt8] {
        var writer = ByteWriter()
        writer.append(text: name)
        writer.append(generation)
        writer.append(UInt8(isRevoked ? 1 : 0))
        return writer.bytes
    }

    package var key: String { name }

    /// Of two equally new changes, the revocation wins.
    package func supersedes(_ other: Self) -> Bool {
        (generation, isRevoked ? 1 : 0) > (other.generation, other.isRevoked ? 1 : 0)
    }

    /// Whether a name looks like an attempt to name a CI job, but is none that logins give.
    package static func isMistakenLogin(_ name: String) -> Bool {
        let parts = name.split(separator: Character(BuildIdentity.jobSeparator), maxSplits: 1)
        guard TokenProvider.allCases.contains(where: { name.hasPrefix($0.rawValue + ":") }) else {
            return parts.count > 1 || name.contains("/") && !name.contains(":")
        }
        // The number of a pull request alone, or its name after a slash.
        return parts.count > 1
            ? parts[1].allSatisfy(\.isNumber) : name.hasPrefix("github:") && name.count { $0 == "/" } > 1
    }
}

extension EntryTable<RevokedIdentity> {
    package func revokes(_ name: String) -> Bool {
        entries.contains { $0.isRevoked && isIdentity(name, revokedBy: $0.name) }
    }

    /// Returns the entry that revokes or restores a name at a Unix time; nil if there is no room for another name.
    package func entry(for name: String, isRevoked: Bool, at now: UInt32) -> RevokedIdentity? {
        let old = self[name]
        guard old != nil || entries.count < RevokedIdentity.namesMax else { return nil }
        let generation = max(now, min(old?.generation ?? 0, .max - 1) + 1)
        return RevokedIdentity(name: name, generation: generation, isRevoked: isRevoked)
    }
}
