package import Authorization
internal import CacheMap
internal import CacheRecords
package import Cluster
package import ClusterModel
package import ContentStore
internal import Files
internal import GarbageCollection
internal import Gossip
internal import Interfaces
package import OCI
internal import Processes
internal import Snapshots
internal import Tasks

/// The disk usage and the eviction of a node's layers, with the cache records that need them.
package struct CachedLayers: Sendable {
    package struct Settings: Sendable {
        /// As `--min-copies`.
        let copiesMin: Int
        /// The wait for lookups that may just have found a layer.
        let evictionDelay: Duration
        /// An eviction is announced this long in advance.
        let gossipPeriod: Duration

        package init(copiesMin: Int, evictionDelay: Duration, gossipPeriod: Duration) {
            self.copiesMin = copiesMin
            self.evictionDelay = evictionDelay
            self.gossipPeriod = gossipPeriod
        }
    }

    /// The ID prefix of the entry that stands for the records of a cache scope.
    private static let scopePrefix = "scope:"
    /// The number of keys that are looked up in the cache map at once, so that builds are not blocked for long.
    private static let keyBatchSize = 1_024
    /// Holders are determined only for layers with at most this many records.
    ///
    /// A base image is part of thousands.
    private static let recordsPerLayerMax = 64

    let stores: NodeStores
    private let settings: Settings
    private let livePolicies: LiveSetting<ScopePolicies>
    private var policies: ScopePolicies { livePolicies.current }
    private let records: RecordIndex
    private let users: ResultUsers
    private let integrity: StoreIntegrity
    private let blobIndex: LayerBlobIndex
    private let digests: CacheMapShell
    private let dialer: any PeerDialer
    private let probeLayers: @Sendable () -> [Digest]
    private let hasPeerCalls: @Sendable () -> Bool

    /// `probeLayers` returns temporary layers that are no cache, and `hasPeerCalls` whether work of a peer's build is here.
    package init(
        _ settings: Settings, policies: LiveSetting<ScopePolicies>, stores: NodeStores, records: RecordIndex,
        users: ResultUsers,
        integrity: StoreIntegrity, blobIndex: LayerBlobIndex, digests: CacheMapShell, dialer: any PeerDialer,
        probeLayers: @escaping @Sendable () -> [Digest], hasPeerCalls: @escaping @Sendable () -> Bool
    ) {
        self.settings = settings
        livePolicies = policies
        self.stores = stores
        self.records = records
        self.users = users
        self.integrity = integrity
        self.blobIndex = blobIndex
        self.digests = digests
        self.dialer = dialer
        self.probeLayers = probeLayers
        self.hasPeerCalls = hasPeerCalls
    }

    /// Returns an entry for each layer, whose id is the hex digits of its digest; `withSizes` completes them.
    func usage() async throws -> [CacheUsage] {
        let keepers = try await preferredHolders()
        let awaited = await users.neededLayers()
        // This takes a while for a large store, so it must not block other tasks.
        return try await BlockingThread.run { try layerUsage(awaited: awaited, keepers: keepers) }
    }

    /// Deduplicates superseded layers, and deletes the files of removed ones.
    func trim() async throws {
        let isNeeded = await users.needs(leasedBy: records)
        try await BlockingThread.run { try stores.snapshots.trim(sparing: isNeeded) }
    }

    /// See `CollectedStorage.deduplicate`.
    func deduplicate(_ entries: [CacheUsage], freeing bytes: Int64) async throws -> Bool {
        let isNeeded = await users.needs(leasedBy: records)
        let ids = Set(entries.map(\.id))
        return try await BlockingThread.run {
            try stores.snapshots.deduplicate(freeing: bytes) { isNeeded($0) || !ids.contains($0.hex) }
        }
    }

    /// Gives each layer the scope of the records and directories that need it, and adds an entry for each scope.
    ///
    /// That entry stands for the records that no eviction of the scope's own layers would delete. Any other layer
    /// belongs to the scopes that have stored it.
    func withScopes(_ entries: [CacheUsage]) throws -> [CacheUsage] {
        let scopes = try stores.records.scopes()
        guard !scopes.isEmpty || entries.contains(where: { $0.owner != .root }) else { return entries }
        let known = Dictionary(uniqueKeysWithValues: scopes.keys.map { ($0, policies.owner(of: $0)) })
        var owners: [String: DiskOwner] = [:]
        for (layer, scopes) in try stores.records.layerScopes() {
            let all = scopes.map { known[$0] ?? policies.owner(of: $0) }
            owners[layer.hex] = all.first.map { all.reduce($0) { $0.sharing(with: $1) } }
        }
        for directory in entries where directory.isMutable {
            for layer in directory.parents {
                owners[layer] = owners[layer]?.sharing(with: directory.owner) ?? directory.owner
            }
        }
        var entries = entries
        for index in entries.indices where !entries[index].isMutable {
            guard let owner = owners[entries[index].id] else { continue }
            // The description is from the scope that stored the layer first, and may name its URL or command.
            if !owner.scope.contains(entries[index].owner.scope) { entries[index].text = "" }
            entries[index].owner = owner
        }
        for (scope, times) in scopes.sorted(by: { $0.key < $1.key }) {
            var usage = CacheUsage(
                id: Self.scopePrefix + scope.path, kind: "regular", size: 0, created: times.created * CacheUsage.second)
            usage.owner = policies.owner(of: scope)
            usage.lastUsed = times.lastUsed * CacheUsage.second
            usage.text = "cache records of scope \(scope) whose layers other scopes need too"
            entries.append(usage)
        }
        return entries
    }

    /// Gives each layer the space that its eviction frees once the less recently used layers are gone.
    func withSizes(_ entries: [CacheUsage]) throws -> [CacheUsage] {
        let order = GCPlan(DiskUsageReport(records: entries, freeBytes: 0), now: UnixTime.now()).evictionOrder
        let layers = order.reversed().filter { entries[$0].component == nil }
            .compactMap { index in Digest(hex: entries[index].id).map { (index: index, id: $0) } }
        let sizes = try stores.snapshots.diskUsage(of: layers.map { ($0.id, entries[$0.index].scope) })
        var entries = entries
        for layer in layers {
            entries[layer.index].size = sizes[layer.id]?.bytes ?? 0
            entries[layer.index].inodes = sizes[layer.id]?.inodes ?? 0
        }
        return entries
    }

    private func layerUsage(awaited: Set<Digest>, keepers: [Digest: [PeerID]]) throws -> [CacheUsage] {
        let snapshots = stores.snapshots
        let facts = try stores.records.layers()
        let temporary = probeLayers()
        return try snapshots.list().filter { !temporary.contains($0) }.compactMap { layer in
            guard let created = facts[layer]?.created ?? snapshots.created(layer) else { return nil }
            let known = facts[layer] ?? LayerMetadata(bytes: 0, created: created)
            var usage = CacheUsage(
                id: layer.hex, kind: known.kind.rawValue, size: 0,
                created: created * CacheUsage.second)
            usage.lastUsed = known.lastUsed * CacheUsage.second
            usage.useCount = known.uses
            usage.text = known.text
            usage.parents = known.parent.map { [$0.hex] } ?? []
            usage.keepers = keepers[layer] ?? []
            usage.owner = PersistentDirectory(path: snapshots.path(of: layer)).owner ?? .root
            usage.isInUse =
                snapshots.isPinned(layer) || records.isLeasedOrEvicting(layer) || awaited.contains(layer)
            return usage
        }
    }

    /// Returns the peers that keep each layer longer than this node, according to the cache map.
    ///
    /// A peer that has a record has all of its layers.
    private func preferredHolders() async throws -> [Digest: [PeerID]] {
        // A draining node may leave, and relies on this node's replica.
        let staying = Set(dialer.peersInService)
        guard !staying.isEmpty else { return [:] }
        let keys = try await BlockingThread.run { [stores] in try stores.records.keysByLayer() }
        var rest = Array(Set(keys.values.joined()))[...]
        var holders: [CacheKey: [PeerID]] = [:]
        while !rest.isEmpty {
            let some = Array(rest.prefix(Self.keyBatchSize))
            rest = rest.dropFirst(some.count)
            for (key, peers) in zip(some, await digests.holders(of: some)) where !peers.isEmpty {
                holders[key] = peers.filter(staying.contains)
            }
        }
        return keys.reduce(into: [:]) { keepers, entry in
            // Evicting a layer deletes all of its records, so a holder must have every one of them.
            guard entry.value.count <= Self.recordsPerLayerMax else { return }
            var counts: [PeerID: Int] = [:]
            for key in entry.value { for peer in holders[key] ?? [] { counts[peer, default: 0] += 1 } }
            keepers[entry.key] = ReplicaRanking.keepers(
                of: entry.key, among: Set(counts.filter { $0.value == entry.value.count }.keys), before: dialer.selfID,
                copies: settings.copiesMin)
        }
    }

    /// Leases the layers at their preferred holders, and returns the IDs of those that were leased.
    func leaseAtHolders(_ entries: [CacheUsage]) async -> Set<String> {
        var wanted: [PeerID: [Digest]] = [:]
        for entry in entries {
            guard let layer = Digest(hex: entry.id) else { continue }
            for holder in entry.keepers { wanted[holder, default: []].append(layer) }
        }
        let calls = PeerClient(dialer: dialer)
        let leased: [Set<Digest>] = await Array(wanted).concurrentMap { holder, layers -> Set<Digest> in
            var kept: Set<Digest> = []
            for start in stride(from: 0, to: layers.count, by: PeerMessage.layersMax) {
                let some = Array(layers[start..<min(layers.count, start + PeerMessage.layersMax)])
                // Stop at the first call that the holder does not answer.
                guard let answer = try? await calls.lease(some, at: holder) else { break }
                kept.formUnion(answer)
            }
            return kept
        }
        return Set(leased.joined().map(\.hex))
    }
}

/// The eviction of layers and records that are not in use.
extension CachedLayers {
    /// The number of layers whose records are deleted in one transaction, during which builds wait.
    private static let removalBatchSize = 256

    /// Removes the entries of scopes and layers that are not in use.
    ///
    /// Once the leases have expired, it skips those that rely on a peer's replica.
    func remove(
        _ entries: [CacheUsage], leasedUntil: ContinuousClock.Instant?, removed: (CacheUsage) async throws -> Void
    ) async throws {
        var layers: [(Digest, CacheUsage)] = []
        for entry in entries {
            if let layer = Digest(hex: entry.id) {
                layers.append((layer, entry))
            } else if entry.id.hasPrefix(Self.scopePrefix), try await removeRecords(of: entry.scope) {
                try await removed(entry)
            }
        }
        guard !layers.isEmpty else { return }
        try await remove(layers, leasedUntil, removed)
        try await BlockingThread.run {
            try stores.snapshots.collectFiles()
            blobIndex.prune { stores.snapshots.contains($0) }
            // The cached manifests and trees of these layers have been freed.
            Heap.trim()
        }
    }

    /// Deletes the records of a scope that have no layers of their own; returns whether there were any.
    private func removeRecords(of scope: CacheScope) async throws -> Bool {
        let keys = try await BlockingThread.run { [stores] in try stores.records.keysWithoutOwnLayers(in: scope) }
        guard !keys.isEmpty else { return false }
        await digests.remove(try keys.flatMap { try [$0] + stores.records.aliases(of: $0) })
        // This fails on a full disk, which must not prevent the eviction of layers.
        let isDeleted = (try? stores.records.delete(keys, layers: [])) != nil
        try await readvertise(Set(keys))
        return isDeleted
    }

    /// Removes layers with their records, except those that are pinned, awaited or leased to a peer.
    private func remove(
        _ wanted: [(layer: Digest, usage: CacheUsage)], _ leasedUntil: ContinuousClock.Instant?,
        _ removed: (CacheUsage) async throws -> Void
    ) async throws {
        let condemned = records.beginEviction(await unneeded(wanted.map(\.layer)))
        defer { records.finishEviction(of: condemned) }
        // Lookups no longer find these layers, but one may just have done so.
        if stores.blobs.hasLeases || hasPeerCalls() {
            try await Task.sleep(for: settings.evictionDelay)
        }
        try await integrity.verifyBeforeEviction(await unneeded(condemned))
        let layers = await unneeded(condemned)
        let usages = Dictionary(wanted) { first, _ in first }
        // Never advertise a record whose layers are gone: withdraw the keys, wait a gossip period, then delete records
        // and layers.
        let isLast = layers.count == stores.snapshots.totals.layers
        let keys = Set(
            try layers.flatMap { try stores.records.keys(using: $0) }
                + stores.records.keysWithoutLayers(onlyStale: !isLast))
        await digests.remove(try keys.flatMap { try [$0] + stores.records.aliases(of: $0) })
        do { try await remove(layers, usages, keys, isLast: isLast, leasedUntil, removed) } catch {
            // The caller has disconnected. Advertise the remaining records to the other nodes again.
            try await readvertise(keys)
            throw error
        }
        try await readvertise(keys)
    }

    /// Removes layers whose keys are no longer advertised.
    private func remove(
        _ layers: [Digest], _ usages: [Digest: CacheUsage], _ keys: Set<CacheKey>, isLast: Bool,
        _ leasedUntil: ContinuousClock.Instant?, _ removed: (CacheUsage) async throws -> Void
    ) async throws {
        if !keys.isEmpty, !dialer.livePeers.isEmpty { try await Task.sleep(for: settings.gossipPeriod) }
        // This fails on a full disk, which must not prevent the eviction. The next garbage collection repeats it.
        try? stores.records.delete(stores.records.keysWithoutLayers(onlyStale: !isLast), layers: [])
        for start in stride(from: 0, to: layers.count, by: Self.removalBatchSize) {
            let areLeasesValid = leasedUntil.map { ContinuousClock.now < $0 } ?? true
            let some = try await unneeded(Array(layers[start..<min(layers.count, start + Self.removalBatchSize)]))
                .filter { areLeasesValid || usages[$0]?.isElsewhere != true }
                // Another scope may have stored a record with the layer since the report.
                .filter { try !stores.records.isNeeded($0, outside: usages[$0]?.scope ?? .root) }
            let gone = try await BlockingThread.run { [stores] in try Self.remove(some, from: stores) }
            for layer in gone {
                if let usage = usages[layer] { try await removed(usage) }
            }
        }
    }

    /// Advertises the keys again whose records still exist.
    private func readvertise(_ keys: Set<CacheKey>) async throws {
        let entries = try keys.flatMap { key in
            guard let record = try stores.records.record(for: key) else { return [MapEntry]() }
            return try ([key] + stores.records.aliases(of: key)).map {
                MapEntry(key: $0, cost: record.cost, lastUsed: record.lastUsed)
            }
        }
        if !entries.isEmpty { await digests.add(entries) }
    }

    /// Returns the layers that no build of this node awaits, and that are neither pinned nor leased.
    private func unneeded(_ layers: [Digest]) async -> [Digest] {
        let isNeeded = await users.needs(leasedBy: records)
        return layers.filter { !stores.snapshots.isPinned($0) && !isNeeded($0) }
    }

    /// Removes layers and the records that need them.
    ///
    /// Returns the removed layers.
    private static func remove(_ layers: [Digest], from stores: NodeStores) throws -> [Digest] {
        let keys = Array(Set(try layers.flatMap { try stores.records.keys(using: $0) }))
        do {
            try stores.records.delete(keys, layers: layers)
        } catch {
            // On a full disk, the database can change only after space is freed. Lookups skip records whose layers are
            // gone.
            for layer in layers { try? stores.snapshots.remove(layer) }
            try stores.snapshots.collectFiles()
            try stores.records.delete(keys, layers: layers)
        }
        var gone: [Digest] = []
        for layer in layers {
            do { try stores.snapshots.remove(layer) } catch SnapshotError.layerInUse { continue }
            gone.append(layer)
        }
        return gone
    }
}
