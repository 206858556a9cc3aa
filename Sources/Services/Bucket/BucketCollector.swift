internal import Authorization
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import RemoteCache
internal import Sodium
internal import Synchronization
internal import Tasks

/// Merges the index files, and deletes what exceeds the bucket's limits.
///
/// It writes a new file before it deletes those that it has read, and deletes packs last. So it may be killed at any
/// time, and any number of nodes may run it at once. A lease only saves them the work.
struct BucketCollector: Sendable {
    /// The seconds after which a pack without an item is taken for the rest of an interrupted upload.
    static let orphanSeconds: Int64 = 6 * 3_600
    private static let leasePrefix = "leases/"
    /// The seconds after which the lease of a killed node no longer counts.
    private static let leaseSeconds: Int64 = 900
    /// The listings for which the first of several simultaneous nodes waits until the others have withdrawn.
    private static let leaseListingsMax = 4
    private static let leaseRetryDelay = Duration.milliseconds(200)

    let client: BucketClient
    let sources: [any BucketSource]
    let scopes: LiveSetting<ScopePolicies>

    var limits: RetentionPlan.Limits {
        .init(bytes: client.settings.bytesMax, usedSince: UnixTime.seconds - client.settings.ageMax.components.seconds)
    }

    /// Does what is due, unless another node is doing it; `bytesMax` is as in `BucketIndex.maintenance`.
    func runIfDue(bytesMax: Int64 = .max) async throws {
        let known = client.index.current
        guard
            known.maintenance(client.settings, at: UnixTime.seconds, bytesMax: bytesMax) != nil
                || known.names(.removals).count > BucketIndex.filesMax,
            let claim = await client.tryClaim("collection")
        else { return }
        var failure: (any Error)?
        do {
            try await client.reporting(to: \.writeFailure) { try await withLease { try await run(bytesMax: bytesMax) } }
        } catch { failure = error }
        await claim.release()
        if let failure { throw failure }
    }

    /// Runs `work` unless a listing shows the lease of another node; it needs no conditional write.
    private func withLease(_ work: () async throws -> Void) async throws {
        let (own, objects) = (String(RandomBytes.seed(), radix: 16), client.objects)
        let written: Result<Void, any Error> = await Self.despiteCancellation {
            try await objects.write(Self.leasePrefix + own, [0])
        }
        // A collection may be what frees a full bucket.
        if case .failure(let error as BucketError) = written, error.condition == .unwritable { return try await work() }
        var (ended, failure) = ([own], (any Error)?.none)
        do {
            try written.get()
            for _ in 0..<Self.leaseListingsMax {
                let leases = try await objects.list(Self.leasePrefix)
                // The server's clock decides.
                let oldest = (leases.map(\.modified).max() ?? 0) - Self.leaseSeconds
                ended = [own] + leases.filter { $0.modified < oldest }.map(\.name)
                let others = leases.map(\.name).filter { !ended.contains($0) }
                if others.isEmpty { try await work() }
                guard let first = others.min(), own < first else { break }
                try await Task.sleep(for: Self.leaseRetryDelay)
            }
        } catch { failure = error }
        let names = ended.map { Self.leasePrefix + $0 }
        _ = await Self.despiteCancellation { try await objects.delete(names) }
        if let failure { throw failure }
    }

    /// Completes a request for a lease even if the node stops, because a lease that remains keeps all from collecting.
    private static func despiteCancellation(
        _ request: @escaping @Sendable () async throws -> Void
    ) async -> Result<Void, any Error> {
        let limit: Duration = BucketClient.waitMax
        return await Task { try await withTimeout(limit, orThrow: BucketError.slow(limit), request) }.result
    }

    private func run(bytesMax: Int64) async throws {
        try await client.refresh()
        if client.index.current.names(.removals).count > BucketIndex.filesMax {
            try await client.index.storeRemovals(merges: true)
        }
        let (index, now) = (client.index.current, UnixTime.seconds)
        switch index.maintenance(client.settings, at: now, bytesMax: bytesMax) {
        case .collection:
            var limits = limits
            // A tenth is left for the next uploads.
            if index.exceeds(client.settings) {
                limits.bytes = limits.bytes / 10 * 9
                limits.items = limits.items / 10 * 9
            }
            try await collect(within: limits)
        case .merge(let names):
            try await client.index.rewrite(names, of: index, as: .items, at: now, packBytes: index.packBytes(of: names))
            {
                // A lookup reads all items of its key, and a key that every build refreshes gets one from each.
                $0.items.flatMap { key, items in
                    guard items.count > 1, let source = sources.first(where: { $0.bucketKind == key.kind }) else {
                        return items
                    }
                    let dropped = Set(source.obsolete(among: items).map(\.id))
                    return items.filter { !dropped.contains($0.id) }
                }
            }
        case nil: break
        }
    }

    /// Reads all items of an index, and returns which of them are within some limits.
    func plan(
        _ index: BucketIndex, _ limits: RetentionPlan.Limits, isIntact: @escaping @Sendable (Pack) -> Bool,
        dropsObsolete: Bool
    ) async throws -> RetentionPlan {
        let plan = PlanBox(at: UnixTime.seconds)
        try await client.index.scan(index) { part in
            try await BlockingThread.run {
                plan.value.withLock { plan in
                    plan.add(part, isIntact: { !index.lostPacks.contains($0.id) && isIntact($0) }) { items in
                        let source = dropsObsolete ? sources.first { $0.bucketKind == items.first?.key.kind } : nil
                        return source?.obsolete(among: items) ?? []
                    }
                }
            }
        }
        return try await BlockingThread.run {
            plan.value.withLock { plan in
                plan.decide(limits, isUntrusted: dropsObsolete ? scopes.current.isUntrusted : { _ in false })
                return plan
            }
        }
    }

    /// Replaces the index with the items within some limits, and deletes the packs that none of them needs.
    func collect(within limits: RetentionPlan.Limits) async throws {
        let (index, now) = (client.index.current, UnixTime.seconds)
        let stored = try await client.objects.listPacks(client.packs.prefix)
        let plan = try await plan(index, limits, isIntact: { stored[$0.id]?.bytes == $0.bytes }, dropsObsolete: true)
        // Both clocks must find an orphan old.
        let latest = min(now, stored.values.map(\.modified).max() ?? now)
        func deletePacks(except named: Set<UInt64>) async throws {
            let tables = Set((Array(index.files.keys) + client.index.current.files.keys).map(\.id))
            let unused = stored.filter { pack, listed in
                guard !plan.packs.contains(pack), !named.contains(pack), !tables.contains(pack) else { return false }
                return plan.knownPacks.contains(pack) || listed.modified < latest - Self.orphanSeconds
            }
            try await client.objects.delete(
                unused.flatMap { pack, listed in listed.numbers.map { client.packs.name(pack, Int($0)) } })
        }
        func write() async throws {
            try await client.index.rewrite(
                index.names(.base) + index.names(.items) + Array(index.damaged), of: index, as: .base, at: now,
                packBytes: plan.bytes, select: plan.kept)
        }
        do {
            try await write()
            // Other nodes may have named some of the packs meanwhile.
            try await deletePacks(except: client.index.current.packs)
        } catch let error as BucketError where error.condition == .unwritable {
            // A full bucket takes the new file only after the deletions.
            try await deletePacks(except: [])
            try await write()
        }
        client.objects.counters.add("collections")
        for source in sources { await source.collected(unusedSince: self.limits.usedSince) }
    }
}

/// Lets other threads change a plan without copying it.
private final class PlanBox: Sendable {
    let value: Mutex<RetentionPlan>

    init(at now: Int64) { value = Mutex(RetentionPlan(at: now)) }
}
