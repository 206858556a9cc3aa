internal import Cluster
internal import ClusterModel
internal import ClusterSettings
internal import Interfaces
internal import Synchronization

/// Keeps a node from serving clients while it may lack a restriction of the cluster's settings.
final class SettingsGate: Sendable {
    /// Nil without a bucket or a cluster key.
    let copy: SettingsCopy?
    private let service: SettingsService
    private let cluster: ClusterShell
    /// Set by a long pause of the process, until the witnesses have answered.
    private let hasPaused: Atomic<Bool> = Atomic(false)
    private let hasCaughtUp: Atomic<Bool> = Atomic(false)

    init(_ service: SettingsService, copy: SettingsCopy?, cluster: ClusterShell) {
        self.service = service
        self.copy = copy
        self.cluster = cluster
    }

    /// The error for clients, without any wait.
    var refusal: String? { service.refusal ?? missingCopy }

    /// Only the bucket knows whether a pool that has lost its disks had settings.
    private var missingCopy: String? {
        guard copy != nil, service.live.version == nil, service.copyRead.table.entries.isEmpty else { return nil }
        return "node \(name) does not know the cluster's settings: no member has them, and its cache bucket cannot be "
            + "read or has a damaged copy; on the node's machine, check the bucket with `peerbuild doctor`, apply the "
            + "settings with `peerbuild config apply`, or start the node without the bucket"
    }

    private var name: String { service.live.local.configuration.name }

    /// Gets the versions that a start or a pause may have made the node miss, and returns the error for a client.
    func refusalOfBuild() async -> String? {
        if await cluster.hasJustResumed() { hasPaused.store(true, ordering: .relaxed) }
        await copy?.readOnce()
        let isCurrent: Bool = service.map.hasCaughtUp || hasCaughtUp.load(ordering: .relaxed)
        guard !isCurrent || hasPaused.load(ordering: .relaxed) else { return refusal }
        guard await service.map.catchUp(within: ReplicatedMaps.quorumTimeout) else {
            return "node \(name) has just started or continued, and too few nodes answer to know the cluster's "
                + "settings; try again, use another node, or check the connections with `peerbuild doctor`"
        }
        hasPaused.store(false, ordering: .relaxed)
        // A node that is alone was its own witness, and asks again when it has found its peers.
        if !cluster.livePeerIDs.isEmpty { hasCaughtUp.store(true, ordering: .relaxed) }
        return refusal
    }

    /// Like `refusalOfBuild` for one call of a client, which does not wait for peers to appear.
    func refusalOfCall() async -> String? {
        guard cluster.livePeerIDs.isEmpty else { return await refusalOfBuild() }
        await copy?.readOnce()
        return refusal
    }
}
