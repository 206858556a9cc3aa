internal import Authorization
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import RemoteCache
internal import Tasks

/// Merges the index files, and deletes what exceeds the bucket's limits.
///
/// It writes a new file before it deletes those that it has read, and deletes packs last. So it may be killed at any
/// time, and any number of nodes may run it at once.
struct BucketCollector: Sendable {
    /// The seconds after which a pack without an item is taken for the rest of an interrupted upload.
    static let orphanSeconds: Int64 = 6 * 3_600
    /// The seconds for which a loss of removals delays the collection, because another node may restore them.
    private static let restoreSeconds: Int64 = 600
    private static let listingTimeout = Duration.seconds(600)

    let client: BucketClient
    let sources: [any BucketSource]
    let scopes: ScopePolicies

    var limits: RetentionPlan.Limits {
        .init(bytes: client.settings.bytesMax, usedSince: UnixTime.seconds - client.settings.ageMax.components.seconds)
    }

    private func isOverLimit(_ index: BucketIndex) -> Bool {
        index.bytes > limits.bytes || index.footprint > limits.footprint
    }

    private func needsCollection(_ index: BucketIndex) -> Bool {
        let now = UnixTime.seconds
        guard index.lost.values.allSatisfy({ $0 < now - Self.restoreSeconds }) else { return false }
        let last =
            index.names(.base).compactMap { index.files[$0]?.created }.max() ?? index.files.values.map(\.created).min()
        // Saved images alone may exceed the limit.
        return abs(now - (last ?? now)) > client.useResolution || !index.damaged.isEmpty
            || isOverLimit(index) && !index.names(.items).isEmpty
    }

    private func needsMerge(_ kind: IndexFile.Name.Kind, _ index: BucketIndex) -> Bool {
        index.files.count { $0.key.kind == kind && (kind == .removals || index.isUsable($0.value)) }
            > IndexStore.filesMax
    }

    /// Does what is due, unless another node of the cluster is doing it.
    func runIfDue() async throws {
        let known = client.index.current
        guard needsCollection(known) || needsMerge(.items, known) || needsMerge(.removals, known),
            let claim = await client.tryClaim("collection")
        else { return }
        var failure: (any Error)?
        do {
            try await client.refresh()
            try await client.reporting(to: \.writeFailure) { try await run() }
        } catch { failure = error }
        await claim.release()
        if let failure { throw failure }
    }

    private func run() async throws {
        if needsMerge(.removals, client.index.current) { try await client.index.storeRemovals(merges: true) }
        let index = client.index.current
        if needsCollection(index) {
            var limits = limits
            // A tenth is left for the next uploads.
            if isOverLimit(index) {
                (limits.bytes, limits.footprint) = (limits.bytes / 10 * 9, limits.footprint / 10 * 9)
            }
            try await collect(within: limits)
        } else if needsMerge(.items, index) {
            let files = index.files.filter { $0.key.kind == .items && index.isUsable($0.value) }
            var merged = BucketIndex()
            for item in files.values.flatMap(\.items) { merged.insert(item) }
            try await client.index.write(merged.items.values.flatMap(\.self), from: index, replacing: Array(files.keys))
        }
    }

    /// Replaces the index with the items within some limits, and deletes the packs that none of them needs.
    func collect(within limits: RetentionPlan.Limits) async throws {
        var index = client.index.current
        let listed = try await client.objects.list(client.packs.prefix, within: Self.listingTimeout)
        let (stored, now) = (Dictionary(grouping: listed) { PackStore.pack(of: $0.name) }, UnixTime.seconds)
        for (pack, bytes) in index.packs where stored[pack]?.reduce(0, { $0 + $1.bytes }) != bytes {
            index.insert(.lost(pack: pack, at: now))
        }
        let plan = try await BlockingThread.run { [index] in
            RetentionPlan(index, limits, at: now, isUntrusted: scopes.isUntrusted) { items in
                sources.first { $0.bucketKind == items.first?.key.kind }?.obsolete(among: items) ?? []
            }
        }
        // Both clocks must find an orphan old.
        let latest = min(now, listed.map(\.modified).max() ?? now)
        func deletePacks(except named: [UInt64: Int64]) async throws {
            let unused = stored.filter { pack, objects in
                guard let pack, !plan.packs.contains(pack), named[pack] == nil else { return false }
                return index.packs[pack] != nil || objects.allSatisfy { $0.modified < latest - Self.orphanSeconds }
            }
            try await client.objects.delete(unused.values.joined().map { client.packs.prefix + $0.name })
        }
        let old = index.names(.base) + index.names(.items) + Array(index.damaged)
        do {
            try await client.index.write(plan.kept, as: .base, from: index, replacing: old)
            // Other nodes may have named some of the packs meanwhile.
            try await deletePacks(except: client.index.current.packs)
        } catch let error as BucketError where error.condition == .unwritable {
            // A full bucket takes the new file only after the deletions.
            try await deletePacks(except: [:])
            try await client.index.write(plan.kept, as: .base, from: index, replacing: old)
        }
        client.objects.counters.add("collections")
    }
}
