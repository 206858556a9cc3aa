internal import CacheMap
package import Cluster
package import ClusterCache
package import ClusterModel
internal import Interfaces
package import Logging
internal import OCI
internal import Synchronization
internal import Tasks

/// A node's branches of the cluster's cache mounts: the shell of `BranchTable`.
///
/// See docs/dev/decisions/002-cache-mounts.md.
package final class ClusterMounts: Sendable {
    /// The longest wait of a step for a quorum of the map of holders; without one, it may miss the writes of an unrelated build.
    static let quorumTimeout = Duration.seconds(3)

    struct State {
        var table: BranchTable
        /// Fulfilled at the next change of a branch.
        var changed = Promise<Void>()
        /// The access marks of the running steps, by `BranchRequest.step`.
        var secretUses: [Int: SecretUse] = [:]
        var stepCount = 0
        /// The snapshots that peers have offered as replicas, which are fetched one at a time.
        var replicas: [(mount: MountName, offer: BranchOffer)] = []
    }

    let settings: MountSettings
    let storage: any MountStorage
    let claims: ClaimClient
    let invalidations: Invalidations
    let holders: ReplicatedMap<MountHolder>
    let resets: ReplicatedMap<MountReset>
    let isDraining: @Sendable () -> Bool
    let jobs: TaskRegistry
    let logger: Logger
    let state: Mutex<State>

    var dialer: any PeerDialer { claims.dialer }
    var clock: any NodeClock { dialer.clock }
    var table: BranchTable { state.withLock(\.table) }
    var unixMilliseconds: UInt64 { UInt64(clamping: clock.unixNanoseconds / 1_000_000) }

    /// Continues with the branches in `storage`; `seed` must differ between all processes, because IDs derive from it.
    package init(
        _ storage: any MountStorage, _ settings: MountSettings, claims: ClaimClient, invalidations: Invalidations,
        maps: ReplicatedMaps, isDraining: @escaping @Sendable () -> Bool, seed: UInt64, jobs: TaskRegistry,
        logger: Logger
    ) throws {
        holders = try maps.open(MountHolder.self, named: "mount-holders", isBroadcast: false)
        resets = try maps.open(MountReset.self, named: "mount-resets")
        self.storage = storage
        self.settings = settings
        self.claims = claims
        self.invalidations = invalidations
        self.isDraining = isDraining
        self.jobs = jobs
        self.logger = logger
        let table = BranchTable(
            selfID: claims.dialer.selfID, settings: settings, found: storage.load(), seed: seed,
            at: claims.dialer.clock.elapsed)
        state = Mutex(State(table: table))
    }

    // MARK: Events and effects

    func handle(_ event: BranchTable.Event) { change { [now = clock.elapsed] in $0.table.handle(event, at: now) } }

    /// Changes the state, and carries out the table's effects.
    ///
    /// Steps that wait are woken unless the change is `isQuiet`, as their own attempts are.
    @discardableResult
    func change<Value: Sendable>(isQuiet: Bool = false, _ body: (inout State) -> Value) -> Value {
        let isShared = storage.bucket != nil || !dialer.livePeerIDs.isEmpty
        let (value, changed, effects) = state.withLock { state in
            state.table.isShared = isShared
            let value = body(&state)
            let effects = exchange(&state.table.effects, with: [])
            // Under the lock, so that state files are written in order.
            for effect in effects { perform(effect) }
            return (value, isQuiet ? nil : exchange(&state.changed, with: Promise()), effects)
        }
        // Without the lock, because a cancellation runs its handlers at once.
        for case .cancelSnapshot(let id) in effects { jobs.cancel(Self.snapshotJob(of: id)) }
        changed?.fulfil(())
        return value
    }

    static func snapshotJob(of id: BranchID) -> String { "snapshot of \(id)" }

    private func perform(_ effect: BranchTable.Effect) {
        switch effect {
        case .persist(let id, let record, let isChanging):
            storage.write(record, of: id, keepsDirectory: record.hasDirectory || isChanging)
            jobs.start { [storage] in await storage.cleanUp() }
        case .remove(let id):
            storage.remove(id)
            jobs.start { [storage] in await storage.cleanUp() }
        case .takeSnapshot(let id): jobs.start(Self.snapshotJob(of: id)) { await self.takeSnapshot(of: id) }
        case .cancelSnapshot: break
        case .sync(let id, let head):
            jobs.start { [self] in if await storage.sync() { handle(.synced(id, head: head)) } }
        case .offerReplica(let id): jobs.start { _ = try? await self.replicate(id, isUrgent: false) }
        case .wake(let id, let timer, let delay):
            jobs.start { [self] in if (try? await clock.sleep(for: delay)) != nil { handle(.timer(id, timer)) } }
        }
    }

    private func takeSnapshot(of id: BranchID) async {
        let pins = LayerPins(storage.layers)
        defer { pins.release() }
        do {
            handle(.snapshotStored(id, try await storage.snapshot(id, pins: pins)))
        } catch {
            guard !Task.isCancelled else { return handle(.snapshotCancelled(id)) }
            logger.warning(
                "a cache mount cannot be copied, and starts empty on other nodes; make it smaller, or free disk space",
                metadata: ["id": "\(table[id]?.mount.id ?? "")", "error": "\(error)"])
            handle(.snapshotFailed(id, reason: "\(error)", isPermanent: error is UncopyableMount))
        }
    }

    /// Takes a snapshot of a branch unless a step writes to it, and waits for that.
    func save(_ id: BranchID) async {
        forgetLostLayers(of: [id.key])
        // A snapshot that was being cancelled has to start again.
        for _ in 0..<2 {
            handle(.snapshotWanted(id))
            while let changed = state.withLock({ $0.table[id]?.phase == .saving(isRequired: true) ? $0.changed : nil })
            {
                guard !jobs.isStopped, (try? await changed.value) != nil else { return }
            }
        }
    }

    /// Returns what this node has of some mounts.
    func offers(of keys: [Digest]) -> [BranchOffer] {
        forgetLostLayers(of: keys)
        return table.offers(of: keys, at: clock.elapsed)
    }

    /// The store removes a damaged layer although it is pinned.
    func forgetLostLayers(of keys: [Digest]) {
        for branch in table.branches(of: keys) {
            if let layer = branch.record.layer, !storage.layers.contains(layer) { handle(.layerLost(layer)) }
        }
    }

    /// Fetches the layer of a snapshot, and keeps it as a branch.
    func fetch(_ offer: BranchOffer, of mount: MountName, isUrgent: Bool) async throws {
        guard let snapshot = offer.snapshot else { return }
        let pins = LayerPins(storage.layers)
        defer { pins.release() }
        try await storage.fetch(snapshot.layer, from: offer.holder, isUrgent: isUrgent, pins: pins)
        handle(.snapshotFetched(mount, snapshot))
    }

    // MARK: Replicated maps

    /// Returns the generation of a mount for steps in its scope or a descendant.
    func generation(of key: Digest, in scope: CacheScope) -> MountGeneration {
        (resets.table[key.hex]?.generation ?? MountGeneration()).including(invalidations.table, of: key, in: scope)
    }

    /// Whether a reset has ended the history of a branch.
    func isReplaced(_ branch: Branch) -> Bool {
        generation(of: branch.id.key, in: branch.mount.scope).supersedes(branch.history)
    }

    func holders(of key: Digest) -> [MountHolder] { holders.table.entries.filter { $0.key.mount == key } }

    /// Lists this node as a holder; the promise is fulfilled once every search finds it.
    ///
    /// `project` is as in `announcing`.
    @discardableResult
    func announce(_ mount: MountName, project: UInt64?) -> Promise<Void> {
        let published = Promise<Void>()
        guard !jobs.isStopped,
            let entry = holders(of: mount.key).announcing(
                mount, at: dialer.selfID, project: project, now: unixMilliseconds)
        else {
            published.fulfil(())
            return published
        }
        jobs.start { [holders] in
            try? await holders.publish([entry])
            published.fulfil(())
        }
        return published
    }

    /// Returns, for each of the mounts with these ids, the node whose branch a build's steps would probably choose.
    package func preferredNodes(ofMounts ids: [String], for build: BuildIdentity) async -> [[PeerID]] {
        guard !ids.isEmpty, !dialer.livePeerIDs.isEmpty else { return [] }
        _ = await holders.catchUp(within: PeerClient.offerTimeout)
        let entries = holders.table.entries
        let scopes: [CacheScope] = build.scope.readable.filter {
            $0 == build.scope || !settings.withholdsMounts(of: $0)
        }
        return ids.map { id in
            let hash = MountHolder.hash(ofID: id)
            let live = entries.filter { $0.id == hash && dialer.isLive($0.key.node) }
            return scopes.lazy.compactMap { scope in
                live.filter { $0.scope == scope }.likelyNodes(for: build.project).first
            }.first.map { [$0] } ?? []
        }
    }
}
