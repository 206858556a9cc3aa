internal import Bucket
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Gossip
package import Interfaces

/// Disk usage and pruning across the cluster, for this node's clients.
extension Node {
    private static let concurrentQueriesMax = 64

    package func usage(
        _ request: UsageRequest, at nodes: [String],
        onEvent: @escaping @Sendable (_ node: String, UsageEvent) async throws -> Void
    ) async throws {
        var nodes = nodes
        if let bucket = status.bucket {
            let name = Holder.bucketName
            // Other clusters may use the bucket, so `prune` applies to it only if it is named.
            let isListed = if case .list = request { nodes.isEmpty } else { false }
            if isListed || nodes.contains(name) {
                for event in await bucket.usage(request) { try await onEvent(name, event) }
            }
            guard Set(nodes) != [name] else { return }
            nodes.removeAll { $0 == name }
        }
        let members = try Self.selectedMembers(nodes, of: await peers.cluster.allMembers)
        let service = UsageService(dialer: peers.cluster, disk: status.disk, cache: cache)
        try await withThrowingTaskGroup(of: Void.self) { group in
            for (index, (name, member)) in members.enumerated() {
                if index >= Self.concurrentQueriesMax { try await group.next() }
                group.addTask {
                    guard member.isUp else { return try await onEvent(name, .absent("it is dead")) }
                    try await service.query(member, request) { try await onEvent(name, $0) }
                }
            }
            try await group.waitForAll()
        }
    }

    /// Returns the selected members, each with a unique display name.
    ///
    /// It excludes members that have left, and dead members whose name a live one has taken over.
    static func selectedMembers(
        _ names: [String], of members: [Member]
    ) throws(NodeError) -> [(name: String, member: Member)] {
        let up = members.filter(\.isUp)
        let dead = members.filter { member in
            member.state == .dead && !up.contains { $0.name == member.name }
        }
        let known = up + dead
        for name in names where !known.contains(where: { $0.matches(name) }) { throw .unknownMember(name) }
        let counts = Dictionary(known.map { ($0.name, 1) }, uniquingKeysWith: +)
        return known.filter { member in names.isEmpty || names.contains(where: member.matches) }
            .map { (counts[$0.name] == 1 ? $0.name : "\($0.name) (\($0.id))", $0) }
    }
}

extension Member {
    fileprivate func matches(_ text: String) -> Bool { text == name || text == "\(id)" }
}
