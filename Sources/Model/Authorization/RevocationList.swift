internal import ClusterModel

/// The revoked identities of a cluster.
///
/// Every node has a replica; replicas converge whatever the order of merges. Unlike cache invalidations, entries are
/// never dropped, because that would restore an identity.
package struct RevocationList: Sendable, Hashable, Codable {
    /// The last change of one name.
    package struct Entry: Sendable, Hashable, Codable {
        /// The name of an identity; a trailing `*` matches any text.
        package var name: String
        /// Unix seconds, or more if an earlier change had a later time.
        package var generation: UInt32
        package var isRevoked: Bool

        package init(name: String, generation: UInt32, isRevoked: Bool) {
            self.name = name
            self.generation = generation
            self.isRevoked = isRevoked
        }
    }

    /// With both limits, the full lists of three sides of a partition still fit into one message between nodes.
    package static let namesMax = 1_200
    package static let nameBytesMax = 256

    /// Sorted by name.
    package private(set) var entries: [Entry] = []

    package init() {}

    package func revokes(_ name: String) -> Bool {
        entries.contains { $0.isRevoked && isIdentity(name, revokedBy: $0.name) }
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

    /// Revokes or restores a name at a Unix time; returns false if there is no room for another name.
    package mutating func set(_ name: String, isRevoked: Bool, at now: UInt32) -> Bool {
        let old = entries.first { $0.name == name }
        guard old != nil || entries.count < Self.namesMax else { return false }
        let generation = max(now, min(old?.generation ?? 0, .max - 1) + 1)
        merge([Entry(name: name, generation: generation, isRevoked: isRevoked)])
        return true
    }

    /// Keeps the newer entry of each name, and the revocation if both are equally new.
    package mutating func merge(_ others: [Entry]) {
        let byName = Dictionary((entries + others).map { ($0.name, $0) }) {
            ($0.generation, $0.isRevoked ? 1 : 0) >= ($1.generation, $1.isRevoked ? 1 : 0) ? $0 : $1
        }
        entries = byName.values.sorted { $0.name < $1.name }
    }
}
