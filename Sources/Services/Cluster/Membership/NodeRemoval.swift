internal import ClusterKeys
package import ClusterModel
internal import Foundation
internal import Gossip
package import Interfaces
package import Logging
internal import Sodium
internal import SwiftProtobuf
internal import Tasks

extension PeerService {
    /// Has a member refuse some nodes, and replace its cluster keys.
    static let removeNodes: PeerService = PeerService("removeNodes")
}

/// Removes dead or compromised nodes, for `peerbuild remove`.
///
/// A rotation cannot exclude anybody, because rings merge from and spread to whoever has a key. So the new key goes to each
/// remaining member in a call of its own, and replaces that member's whole ring.
package final class NodeRemoval: NodeComponent {
    private typealias Request = Peerbuild_Peer_V1_RemovalRequest
    private typealias Confirmations = (answers: [PeerID: Google_Protobuf_Empty], silent: [String])

    /// The longest time for which some members have the new key and this node does not.
    private static let switchTimeout: Duration = .seconds(2)

    /// The longest delay of a removal by a node that does not take the news.
    private static let noticeTimeout: Duration = .milliseconds(500)

    package static let ownState: String = "this node was removed from its cluster, and accepts no builds"
    package static let ownRemedy: String =
        "use another node; to add this machine again, stop its node, empty its root directory, and run `peerbuild join`"

    private let map: ReplicatedMap<RemovedNode>
    private let cluster: ClusterShell
    private let keys: KeyShell
    private let logger: Logger

    /// Reads the list, and has the links refuse its nodes.
    package init(maps: ReplicatedMaps, cluster: ClusterShell, keys: KeyShell, logger: Logger) async throws {
        self.cluster = cluster
        self.keys = keys
        self.logger = logger
        map = try maps.open(RemovedNode.self, named: "removed-nodes", isEssential: true) { added, _ in
            await cluster.exclude(added.map(\.key))
        }
        await cluster.exclude(map.table.entries.map(\.key))
    }

    package var stateUsage: [StateLimit: Int] { [.removedNodes: map.table.entries.count] }

    package func isRemoved(_ node: PeerID) -> Bool { map.table[node] != nil }

    /// The error for clients once this node knows of its own removal.
    package var refusal: String? { isRemoved(cluster.selfID) ? "\(Self.ownState); \(Self.ownRemedy)" : nil }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(unary: .removeNodes) { (request: Request, caller: PeerID) in
            try await self.carryOut(request, of: caller)
            return Google_Protobuf_Empty()
        }
    }

    private func carryOut(_ request: Request, of caller: PeerID?) async throws {
        let entries: [RemovedNode] = try request.entries.map { try RemovedNode(decoding: Array($0)) }
        await map.update { _ in entries }
        let newestFirst: [RemovedNode] = map.table.entries.sorted { ($0.time, $0.key) > ($1.time, $1.key) }
        map.remove(Array(newestFirst.dropFirst(StateLimit.removedNodes.capacity)))
        try await map.persist()
        if let refusal { return logger.error("\(refusal)") }
        guard !request.key.isEmpty else { return }
        try await keys.replace(
            with: try ClusterKey(base64: request.key, place: "the new key"),
            members: Set(request.remaining.map { PeerID(rawValue: $0) }), caller: caller)
    }

    /// Lists the nodes that a removal concerns and, unless it is a dry run, carries it out.
    package func remove(_ request: Peerbuild_V1_RemoveNodesRequest) async throws -> Peerbuild_V1_RemoveNodesResponse {
        if let refusal { throw BuildError(refusal) }
        let members: [Member] = await cluster.allMembers
        let removed: [RemovedNode] = try request.nodes.flatMap { try find($0, among: members) }
        guard !removed.isEmpty else { throw BuildError("name a node to remove; `peerbuild status` lists them") }
        let isChangeable: Bool = await keys.isChangeable
        guard request.keepKeys || isChangeable else { throw KeyCommandError.ring(.noKey) }
        let removedIDs: Set<PeerID> = Set(removed.map(\.key))
        if request.keepKeys, let live = members.first(where: { $0.isUp && removedIDs.contains($0.id) }) {
            throw BuildError("node \(live.name) is running and has the cluster key; stop it first, or omit --keep-keys")
        }
        let others: [Member] = members.filter { !removedIDs.contains($0.id) && $0.state != .left }
        let isListed: Bool = !request.dryRun && !request.keepKeys
        var remaining: Set<PeerID> = Set(
            others.filter { isListed ? request.remaining.contains("\($0.id)") : $0.isUp }.map(\.id))
        remaining.insert(cluster.selfID)
        if !request.dryRun { remaining = try await exclude(removed, from: remaining, as: request) }
        return .with { response in
            response.removed = removed.map { node in
                .with {
                    $0.id = "\(node.key)"
                    $0.name = node.name
                    $0.signer = node.wasSigner
                    $0.address = members.first { $0.id == node.key }?.address.description ?? ""
                }
            }
            response.remaining = others.filter { remaining.contains($0.id) }.map(Self.message)
            if !request.keepKeys { response.leftOut = others.filter { !remaining.contains($0.id) }.map(Self.message) }
        }
    }

    /// Returns the members with a name or an ID; a node that was removed before counts, so that the command can be repeated.
    private func find(_ text: String, among members: [Member]) throws -> [RemovedNode] {
        let found: [Member] = members.filter { $0.name == text || "\($0.id)" == text }
        guard found.count <= 1 || !found.contains(where: \.isUp) else {
            let ids: String = found.map { "\($0.id) (\($0.state), \($0.address))" }.joined(separator: ", ")
            throw BuildError("several nodes are named \(text): \(ids); name one by its ID")
        }
        guard !found.contains(where: { $0.id == cluster.selfID }) else {
            throw BuildError(
                "node \(text) is the one that answers; connect to another with --addr, or stop it with `peerbuild leave`"
            )
        }
        let new: [RemovedNode] = found.map {
            RemovedNode(
                key: $0.id, name: $0.name, wasSigner: $0.metadata.capabilities.contains(.login),
                time: UInt64(clamping: UnixTime.seconds))
        }
        let nodes: [RemovedNode] =
            new.isEmpty ? map.table.entries.filter { $0.name == text || "\($0.key)" == text } : new
        guard !nodes.isEmpty else {
            throw BuildError(
                "no member is named \"\(text)\"; `peerbuild status` lists them. If it is gone from there, "
                    + "`peerbuild keys rotate` and the end of --key-grace make its key useless")
        }
        return nodes
    }

    /// Returns those of the `remaining` members that have done all of it.
    private func exclude(
        _ removed: [RemovedNode], from remaining: Set<PeerID>, as order: Peerbuild_V1_RemoveNodesRequest
    ) async throws -> Set<PeerID> {
        let key: ClusterKey = try order.key.isEmpty ? .generate() : ClusterKey(base64: order.key, place: "the new key")
        guard !keys.ring.knows(anyOf: [key]) else {
            throw BuildError("the cluster has had that key before; make a new one with `peerbuild keygen`")
        }
        var request: Request = .with { $0.entries = removed.map { Data($0.encoded) } }
        // An honest node then sends its clients elsewhere, instead of building alone.
        _ = await removed.concurrentMap { [cluster, request] node -> Google_Protobuf_Empty? in
            try? await cluster.call(.removeNodes, at: node.key, request, timeout: Self.noticeTimeout)
        }
        try await carryOut(request, of: nil)
        logger.notice("removed nodes", metadata: ["nodes": "\(removed.map(\.name).joined(separator: ","))"])
        let refusing: Confirmations = try await cluster.askAll(.removeNodes, request, among: remaining)
        guard refusing.silent.isEmpty else {
            throw BuildError(
                "these nodes did not confirm the removal: \(refusing.silent.joined(separator: ", ")). The cluster key is "
                    + "unchanged; check them with `peerbuild doctor` or remove them too, and repeat the command")
        }
        let members: Set<PeerID> = Set(refusing.answers.keys).union([cluster.selfID])
        guard !order.keepKeys else { return members }
        request.key = key.base64
        request.remaining = members.map(\.rawValue)
        // A client that disconnects must not leave the cluster with two keys.
        return try await Task { [request] in try await replaceKeys(request, at: members) }.value
    }

    private func replaceKeys(_ request: Request, at members: Set<PeerID>) async throws -> Set<PeerID> {
        let peers: [PeerID] = members.filter { $0 != cluster.selfID }.sorted()
        _ = await peers.concurrentMap { [cluster] peer -> Google_Protobuf_Empty? in
            try? await cluster.call(.removeNodes, at: peer, request, timeout: Self.switchTimeout)
        }
        try await carryOut(request, of: nil)
        // The old links stay open for some seconds, in which a slow member can still get the key.
        let confirmed: Confirmations = try await cluster.askAll(.removeNodes, request, among: members)
        return Set(confirmed.answers.keys).union([cluster.selfID])
    }

    private static func message(_ member: Member) -> Peerbuild_V1_RemovalNode {
        .with {
            $0.id = "\(member.id)"
            $0.name = member.name
            $0.address = member.address.description
            $0.signer = member.metadata.capabilities.contains(.login)
        }
    }
}
