internal import Authorization
package import Cluster
package import ClusterModel
internal import Interfaces
package import Logging
internal import Synchronization
internal import Tasks

/// The revoked client identities of the cluster.
///
/// The clients with certificates of a node that starts wait until it has the list of a peer.
package final class RevokedIdentities: NodeComponent {
    /// The least time that a restarted node waits for one of its former peers.
    private static let rejoinTimeout = Duration.seconds(5)
    /// Longer than `rejoinTimeout`, so that only nodes that wait for seeds refuse calls.
    static let callTimeout = Duration.seconds(6)
    /// Longer than gossip takes to declare a member dead, after which a change does not wait for it.
    private static let confirmationTimeout: Duration = .seconds(30)
    private static let resendInterval: Duration = .seconds(1)

    /// Fulfilled and replaced when the list changes.
    private final class NextChange: Sendable {
        let promise = Mutex(Promise<Void>())
    }

    private let map: ReplicatedMap<RevokedIdentity>
    private let nextChange = NextChange()
    private let startupTimeout: Duration
    /// Fulfilled once the map is current, or `startupTimeout` has passed.
    private let started = Promise<Void>()
    private let logger: Logger

    package var stateUsage: [StateLimit: Int] { [.revokedIdentities: map.table.entries.count] }

    /// Reads the list.
    ///
    /// `seedTimeout` is zero without seeds. A node waits for a peer's list only if it `authenticatesClients`.
    ///
    /// - Throws: `DamagedMapError`, because a node without the list would admit revoked identities.
    package init(
        maps: ReplicatedMaps, authenticatesClients: Bool, seedTimeout: Duration, remembersPeers: Bool,
        logger: Logger
    ) throws {
        startupTimeout = authenticatesClients ? max(seedTimeout, remembersPeers ? Self.rejoinTimeout : .zero) : .zero
        self.logger = logger
        map = try maps.open(RevokedIdentity.self, named: "revoked-identities", isEssential: true) { [nextChange] _, _ in
            nextChange.promise.withLock { exchange(&$0, with: Promise()) }.fulfil(())
        }
        if startupTimeout == .zero { started.fulfil(()) }
    }

    /// Ends the wait for a peer's list.
    package func run() async {
        let isCurrent = await map.waitUntilCurrent(within: startupTimeout)
        guard !Task.isCancelled, started.fulfil(()), !isCurrent else { return }
        logger.warning("no other node was reached; serving clients with this node's list of revoked identities")
    }

    /// Returns false if the node still waits for a peer's list after `callTimeout`.
    package func waitUntilCurrent() async -> Bool {
        if started.outcome == nil { _ = try? await withTimeout(Self.callTimeout) { try await self.started.value } }
        return started.outcome != nil
    }

    /// Gets all revocations of a peer, also those of results; returns false if the call fails.
    func catchUp(with peer: PeerID) async -> Bool { await map.catchUp(with: peer) }

    package var names: [String] { map.table.entries.filter(\.isRevoked).map(\.name).sorted() }

    package func revokes(_ name: String) -> Bool { map.table.revokes(name) }

    /// Returns once the name is revoked; throws `CancellationError`.
    package func waitUntilRevoked(_ name: String) async throws {
        while true {
            let change = nextChange.promise.withLock { $0 }
            if revokes(name) { return }
            try await change.value
        }
    }

    /// Revokes or restores an identity, and returns the live peers that did not confirm the change.
    package func set(_ name: String, isRevoked: Bool) async throws -> [String] {
        guard (1...RevokedIdentity.nameBytesMax).contains(name.utf8.count), !name.dropLast().contains("*") else {
            throw BuildError("the name must have 1 to \(RevokedIdentity.nameBytesMax) bytes, with * only at its end")
        }
        guard isRevoked || names.contains(name) else {
            throw BuildError("\"\(name)\" is not revoked; `peerbuild cert revoke --list` shows the names that are")
        }
        let entries = try await map.update { table in
            guard let entry = table.entry(for: name, isRevoked: isRevoked, at: UInt32(clamping: UnixTime.seconds))
            else {
                throw BuildError(
                    "the list of revocations is full with \(RevokedIdentity.namesMax) names; replace the CA")
            }
            return [entry]
        }
        logger.notice(
            "an identity was \(isRevoked ? "revoked" : "restored")",
            metadata: ["name": "\(ClientIdentity.escaped(name))"])
        // Each call of a client is checked without a quorum, so the administrator waits for all members.
        let broadcast = map.broadcast(entries)
        try await map.persist()
        let deadline: ContinuousClock.Instant = .now + Self.confirmationTimeout
        var unconfirmed: [String] = await broadcast.unconfirmed()
        // A member that has just crashed still counts as live.
        while !unconfirmed.isEmpty, .now < deadline {
            try await Task.sleep(for: Self.resendInterval)
            unconfirmed = await map.broadcast(entries).unconfirmed()
        }
        return unconfirmed
    }
}
