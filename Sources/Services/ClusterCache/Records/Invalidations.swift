package import CacheMap
package import Cluster
package import ClusterModel
internal import Synchronization
internal import Tasks

/// A node's view of the cluster's invalidations and revoked results, which are two replicated maps.
package final class Invalidations: Sendable {
    /// The time for which a revocation, and an executor that cannot ask its coordinator, wait for the witnesses.
    private static let quorumTimeout = Duration.seconds(5)

    private let steps: ReplicatedMap<Invalidation>
    private let rules: ReplicatedMap<ResultRevocation>
    private let clock: any NodeClock
    private let random: Mutex<SplitMix64>
    /// Has an element when the table has changed since the last one was taken; for the `InvalidationSweeper`.
    let changes: AsyncStream<Void>

    /// Opens the maps.
    ///
    /// A `catchUp` waits until the `users` have applied the entries, and until `sweep` has deleted this node's records
    /// that a table invalidates, which stands for the entries that expired while this node was away.
    package init(
        maps: ReplicatedMaps, users: ResultUsers, seed: UInt64,
        sweep: @escaping @Sendable (InvalidationTable) async -> Void
    ) throws {
        let (changes, changed) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
        self.changes = changes
        clock = maps.clock
        random = Mutex(SplitMix64(seed: seed))
        steps = try maps.open(Invalidation.self, named: "invalidations") { added, table in
            var missed = InvalidationTable()
            if !missed.merge(table().horizons(forMissedAmong: added)).isEmpty { await sweep(missed) }
            for user in users.all { await user.invalidated(added) }
            changed.yield()
        }
        rules = try maps.open(ResultRevocation.self, named: "result-revocations") { _, _ in
            for user in users.all { await user.resultsRevoked() }
            changed.yield()
        }
        if !table.isEmpty { changed.yield() }
    }

    /// The current table, with the revocations.
    package var table: InvalidationTable {
        var table = steps.table
        table.revocations = rules.table
        return table
    }

    /// Changes with each new revocation.
    package var revocationChecksum: UInt64 { rules.checksum }

    /// Returns a generation above all that this node knows.
    package func nextGeneration() -> Int64 {
        let jitter = random.withLock { UInt16(truncatingIfNeeded: $0.next()) }
        return table.nextGeneration(now: clock.unixNanoseconds, jitter: jitter)
    }

    /// Applies invalidations to this node only.
    package func apply(_ entries: [Invalidation]) async {
        await steps.update { _ in entries }
        // Even if they cannot be stored, they apply until a restart, after which the peers send them again.
        try? await steps.persist()
    }

    /// Applies invalidations to this node, and waits until every later `catchUp` finds them and the `peers` have them.
    ///
    /// All other members get them in one message, for which nothing waits.
    ///
    /// - Returns: the error if a `catchUp` may miss them. A full disk is none, because peers send them after a restart.
    @discardableResult
    package func publish(_ entries: [Invalidation], alsoAt peers: [PeerID] = []) async -> QuorumError? {
        guard !entries.isEmpty else { return nil }
        do { try await steps.publish(entries, alsoAt: peers) } catch { return error as? QuorumError }
        return nil
    }

    /// Gets all that was published or revoked before at any node; returns false if that is not certain after `limit`.
    package func catchUp(within limit: Duration) async -> Bool { await steps.catchUp(within: limit) }

    /// Returns a checksum of what a step's executor must know; one that `refreshes` looks up no result.
    package func checksum(forStepThatRefreshes refreshes: Bool) -> UInt64 {
        rules.checksum ^ (refreshes ? 0 : steps.checksum)
    }

    /// Gets all that a step's coordinator knows; returns false if neither that node nor the witnesses respond.
    package func catchUp(with coordinator: PeerID) async -> Bool {
        await steps.catchUp(with: coordinator) ? true : await catchUp(within: Self.quorumTimeout)
    }

    /// Catches up with a peer, unless this node has done so with any since it started; returns false if that fails.
    func catchUpOnce(with peer: PeerID) async -> Bool { steps.hasCaughtUp ? true : await steps.catchUp(with: peer) }

    /// Revokes results, waits like `publish`, and returns the generation of the rule and why it is not durable.
    package func revoke(_ selection: ResultSelection) async -> (generation: Int64, failure: String?) {
        _ = await catchUp(within: Self.quorumTimeout)
        let rule = ResultRevocation(selection, generation: nextGeneration())
        do {
            try await rules.publish([rule])
            return (rule.generation, nil)
        } catch let error as QuorumError {
            return (rule.generation, "\(error)")
        } catch {
            return (rule.generation, "this node cannot store it: \(error)")
        }
    }

    /// Replaces the entries up to a generation with a horizon, if there are many.
    func forget(through generation: Int64) async {
        if let horizon = steps.table.horizon(through: generation) { await apply([horizon]) }
    }

    /// Keeps the table within its capacity, by replacing the oldest entries with horizons.
    ///
    /// Every node derives horizons from its own table; anti-entropy settles the differences.
    func compact() async {
        let table = steps.table
        let horizons = table.neededHorizons + table.neededExpiries(at: clock.unixNanoseconds)
        await steps.update { _ in horizons }
        // The file gets the horizons before the removals, so no crash forgets that a run is obsolete.
        steps.remove(steps.table.superseded)
        try? await steps.persist()
    }
}
