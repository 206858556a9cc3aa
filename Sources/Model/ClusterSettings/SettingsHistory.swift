package import OCI

/// The versions of the cluster's settings that one node has, and the rules that choose among them.
///
/// Each version names its parent, so concurrent changes form branches. All nodes rank the versions alike, and so use the
/// same one once they have the same set. The versions on other branches have lost, and are reported until an
/// administrator applies another one.
package struct SettingsHistory: Sendable {
    package static let versionsMax: Int = 20

    /// The current one first.
    package let versions: [SettingsVersion]
    /// The versions beyond `versionsMax`, which every node drops.
    package let surplus: [SettingsVersion]

    package init(_ all: some Sequence<SettingsVersion>) {
        let ranked: [SettingsVersion] = all.sorted { $0.outranks($1) }
        versions = Array(ranked.prefix(Self.versionsMax))
        surplus = Array(ranked.dropFirst(Self.versionsMax))
    }

    /// Nil if the cluster has never had settings.
    package var current: SettingsVersion? { versions.first }

    /// The current version and those of its ancestors that are known without a gap, newest first.
    private var ancestry: [SettingsVersion] {
        guard let current else { return [] }
        return Array(sequence(first: current) { version in self.versions.first { $0.key == version.parent } })
    }

    /// The versions that are known not to be ancestors of the current one.
    package var lost: [SettingsVersion] {
        let ancestry: [SettingsVersion] = ancestry
        guard let oldest = ancestry.last else { return [] }
        return versions.filter { version in
            version.number >= oldest.number && !ancestry.contains { $0.key == version.key }
        }
    }

    /// The lost versions that no administrator has applied another one over.
    package var unacknowledged: [SettingsVersion] {
        let known: Set<Digest> = Set(ancestry.flatMap(\.acknowledged))
        return lost.filter { !known.contains($0.key) }
    }

    /// Returns the version that follows the current one; nil if that is not `parent`, which its author has compared with.
    package func version(after parent: Digest?, text: String, author: String, time: Int64) -> SettingsVersion? {
        guard parent == current?.key else { return nil }
        return SettingsVersion(
            after: current, acknowledged: unacknowledged.map(\.key), author: author, time: time, text: text)
    }
}
