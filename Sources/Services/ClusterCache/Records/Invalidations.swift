package import CacheMap
package import Cluster
package import ClusterModel
internal import Synchronization
internal import Tasks

/// A node's view of the cluster's invalidations and revoked results, which are two replicated maps.
package final class Invalidations: Sendable {
    private let steps: ReplicatedMap<Invalidation>
    private let rules: ReplicatedMap<ResultRevocation>
    private let clock: any NodeClock
    private let random: Mutex<SplitMix64>
    private let lastBroadcast = Mutex<MapBroadcast?>(nil)
    /// Has an element when the table has changed since the last one was taken; for the `InvalidationSweeper`.
    let changes: AsyncStream<Void>

    /// Opens the maps, and adds the `former` entries of `RecordStore.formerInvalidations`.
    ///
    /// A writer waits at every node until the `users` have applied its entries.
    package init(maps: ReplicatedMaps, former: [Invalidation] = [], users: ResultUsers, seed: UInt64) throws {
        let (changes, changed) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
        (self.changes, clock) = (changes, maps.clock)
        random = Mutex(SplitMix64(seed: seed))
        steps = try maps.open(
            Invalidation.self, named: "invalidations", importing: former.filter { ResultRevocation(former: $0) == nil }
        ) { added, _ in
            for user in users.all { await user.invalidated(added) }
            changed.yield()
        }
        rules = try maps.open(
            ResultRevocation.self, named: "result-revocations",
            importing: former.compactMap(ResultRevocation.init(former:))
        ) { _, _ in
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

    /// Applies invalidations to this node and starts their broadcast; `flush` waits for it.
    package func publish(_ entries: [Invalidation]) async {
        guard !entries.isEmpty else { return }
        lastBroadcast.withLock { $0 = steps.broadcast(entries) }
        await apply(entries)
    }

    /// Waits until every live peer has stored all that was published, or has timed out: 10 s at most.
    package func flush() async { _ = await lastBroadcast.withLock { $0 }?.unconfirmed() }

    /// Revokes results, waits for the live peers like `flush`, and returns the generation of the rule.
    package func revoke(_ selection: ResultSelection) async -> Int64 {
        let rule = ResultRevocation(selection, generation: nextGeneration())
        let broadcast = rules.broadcast([rule])
        await rules.update { _ in [rule] }
        try? await rules.persist()
        _ = await broadcast.unconfirmed()
        return rule.generation
    }

    /// Keeps the table within its capacity, by replacing the oldest entries with horizons.
    ///
    /// Every node derives horizons from its own table; anti-entropy settles the differences.
    func compact() async {
        let horizons = steps.table.neededHorizons
        await steps.update { _ in horizons }
        // The file gets the horizons before the removals, so no crash forgets that a run is obsolete.
        steps.remove(steps.table.superseded)
        try? await steps.persist()
    }

    func persist() async throws {
        try await steps.persist()
        try await rules.persist()
    }
}
