internal import ClusterModel
internal import OCI

/// An entry of the replicated map that lists the nodes with branches of each cache mount.
///
/// It only says whom to ask. A missing entry costs cache hits, and never gives a step a wrong state.
package struct MountHolder: ReplicatedEntry, Hashable {
    package struct Key: Hashable, Sendable {
        /// `MountName.key`.
        let mount: Digest
        let node: PeerID
    }

    /// The size of the map, about 3 MB.
    static let countMax = StateLimit.cacheMountHolders.capacity
    private static let projectsMax = 32

    package let key: Key
    /// A hash of the mount's id, which is all that a coordinator knows of it.
    let id: UInt64
    let scope: CacheScope
    /// The times of the entry and of the node's last write in Unix milliseconds, raised above the known ones.
    var updated: UInt64 = 0
    var written: UInt64 = 0
    /// For the hashes of projects: the value of `written` when each last moved to this node.
    var projects = RecentValues(countMax: projectsMax)

    static func hash(ofID id: String) -> UInt64 { Digest.of(id.utf8).firstWord }

    package func supersedes(_ other: Self) -> Bool {
        updated != other.updated ? updated > other.updated : other.encoded.lexicographicallyPrecedes(encoded)
    }

    package var encoded: [UInt8] {
        var writer = ByteWriter()
        writer.append(contentsOf: key.mount.bytes)
        for word in [key.node.rawValue, id] { writer.append(word) }
        writer.append(text: scope.path)
        for word in [updated, written] { writer.append(word) }
        projects.encode(to: &writer)
        return writer.bytes
    }
}

extension MountHolder {
    package init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        self.init(
            key: Key(mount: try reader.readDigest(), node: PeerID(rawValue: try reader.read())), id: try reader.read(),
            scope: try reader.readScope(), updated: try reader.read(), written: try reader.read())
        guard max(updated, written) <= UInt64(Int64.max) else { throw CodecError.outOfRange(field: "time") }
        try projects.read(from: &reader)
        try reader.finish()
    }
}

/// Decisions about the entries of one mount, or of the whole map.
extension [MountHolder] {
    /// The age in milliseconds at which an entry is renewed, so that it is not dropped while its mount is in use.
    private static let renewalAge: UInt64 = 3_600_000
    /// The number of last writers that a step asks first.
    private static let writersAsked = 2

    /// Returns a node's next entry; nil if the present one leads other nodes to it already.
    ///
    /// `project` is that of a step that writes there; nil for a node that has only received a snapshot.
    func announcing(_ mount: MountName, at node: PeerID, project: UInt64?, now: UInt64) -> MountHolder? {
        let known = first { $0.key.node == node }
        var entry =
            known
            ?? MountHolder(
                key: .init(mount: mount.key, node: node), id: MountHolder.hash(ofID: mount.id), scope: mount.scope)
        let isFound = project.map { project in
            entry.projects[project] > 0
                && allSatisfy {
                    $0.key.node == node || $0.written < entry.written && $0.projects[project] < entry.projects[project]
                }
        }
        guard known == nil || isFound == false || entry.updated + Self.renewalAge < now else { return nil }
        entry.updated = Swift.max(now, entry.updated + 1)
        if let project {
            entry.written = Swift.max(now, (map(\.written).max() ?? 0) + 1)
            entry.projects.set(project, entry.written)
        }
        return entry
    }

    /// The entries from the last writer to the first.
    var newestFirst: [MountHolder] {
        sorted { ($0.written, $0.updated, $0.key.node) > ($1.written, $1.updated, $1.key.node) }
    }

    /// Returns the nodes that most likely have the best branch for a project, the most likely first.
    func likelyNodes(for project: UInt64) -> [PeerID] {
        let newest = newestFirst
        let own = newest.filter { $0.projects[project] > 0 }.max { $0.projects[project] < $1.projects[project] }
        let nodes = newest.prefix(Self.writersAsked).map(\.key.node)
        return own.map { own in [own.key.node] + nodes.filter { $0 != own.key.node } } ?? nodes
    }

    /// The entries beyond the size of the map: the oldest of the top-level scopes with the most.
    var excess: [MountHolder] {
        guard count > MountHolder.countMax else { return [] }
        let ranks = Dictionary(grouping: self) { $0.scope.components.first }.values.flatMap { team in
            team.sorted { $0.supersedes($1) }.enumerated()
        }
        return ranks.sorted { $0.offset != $1.offset ? $0.offset < $1.offset : $0.element.supersedes($1.element) }
            .dropFirst(MountHolder.countMax).map(\.element)
    }
}
