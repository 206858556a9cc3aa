internal import Authorization
internal import CacheMap
internal import CacheMounts
internal import CacheRecords
internal import Cluster
internal import ClusterCache
internal import ClusterKeys
internal import ClusterModel
internal import ContentStore
package import Coordinator
internal import Dashboard
internal import Execution
internal import Files
internal import GarbageCollection
internal import Gossip
internal import HTTP
package import History
internal import ImageSource
internal import Interfaces
package import Logging
internal import Login
internal import OCI
internal import Processes
internal import Registry
package import SavedImages
internal import Scheduler
internal import Snapshots
internal import Solver
internal import Synchronization
internal import Tasks
internal import Wire
internal import Worker

/// A node, assembled from its components.
///
/// All nodes are equal. Each component depends only on those before it: the root directory, the cluster, execution, the
/// coordinator of this node's builds, and the server for peers.
package final class Node: Sendable {
    let settings: NodeConfiguration
    let logger: Logger
    let jobs = TaskRegistry()
    let root: NodeRoot
    let peers: ClusterComponents
    let registry: RegistryClient
    let memberPorts = MemberPorts()
    let steps: ContainerExecutor
    let executing: ExecutionParts
    let coordinator: Coordinator
    /// The builds of this node's clients.
    package let builds: BuildController
    /// Records of the cluster's builds.
    package let history: ClusterHistory
    /// The cluster's saved images.
    package let savedImages: SavedImageService
    let server: PeerServer

    let machine: MachineSampler
    let addressAnnouncer: Mutex<AddressAnnouncer>
    /// The end of the seed timeout.
    ///
    /// Nil once the node has reached another node, or if it has no seeds.
    let joinDeadline: Mutex<ContinuousClock.Instant?>
    private let listeners = LatestValue<Void>()
    private let leaving = Mutex<AsyncStream<Void>.Continuation?>(nil)

    var selfID: PeerID { root.selfID }
    /// The advertised address, for messages.
    package var peerAddress: String { "\(peers.address)" }

    /// Opens the root directory, cleans up after a crash, and binds the peer port.
    ///
    /// Call `run` to join the cluster.
    package init(_ settings: NodeConfiguration, logger: Logger) async throws {
        var configured = settings
        configured.scopes.untrustedSlots = max(settings.scopes.untrustedSlots, settings.worker.slots)
        let settings = configured
        self.settings = settings
        self.logger = logger
        root = try NodeRoot(settings, logger)
        peers = try await ClusterComponents(settings, root: root, jobs: jobs, logger: logger)

        let hasClusterKey = root.ring.hasClusterKey
        // Steps, sources, exporters and remote caches all take their limits from the registry client.
        var limits = settings.httpLimits
        limits.egress = EgressPolicy(
            allowsMetadata: settings.worker.allowsCloudMetadata,
            ownPorts: Self.ownPorts(settings, boundPort: peers.boundPort))
        var registries = RegistryConfiguration(hosts: settings.registries, limits: limits)
        registries.allowsNodeCredentials = { [scopes = settings.scopes] in scopes.allowsNodeCredentials(in: $0) }
        registries.egressRules = { [scopes = settings.scopes] in scopes.egressRules(of: $0) }
        registries.memberPorts = memberPorts
        registry = RegistryClient(configuration: registries, logger: logger)
        steps = try Self.stepExecutor(settings, root.stores, registry, logger)
        let shares = NodeShares(
            policies: settings.scopes, memoryBytes: Int(clamping: steps.machineMemoryBytes ?? 0), cpus: CPULimit.count)
        var mounts = settings.mounts
        mounts.scopes = settings.scopes
        let invalidations = try Invalidations(
            maps: peers.maps, former: root.stores.records.formerInvalidations(),
            seed: settings.process.randomSeed)
        executing = try ExecutionParts(
            slotCount: settings.worker.slots, spareSlots: settings.worker.spareSlots,
            leaseRenewalInterval: settings.process.leaseRenewalInterval, hasClusterKey: hasClusterKey,
            trees: settings.process.treeSender, diskLimits: settings.disk, mountSettings: mounts,
            stores: root.stores, steps: steps, capabilities: settings.capabilities(of: root.selfID, steps: steps),
            registry: registry, cluster: peers.cluster, digests: peers.digests, invalidations: invalidations,
            shares: shares, jobs: jobs, logger: logger)
        savedImages = try SavedImageService(
            settings.savedImages, scopes: settings.scopes, stores: root.stores, cluster: peers.cluster,
            maps: peers.maps, expectsPeers: peers.remembersPeers || !settings.cluster.join.isEmpty,
            fetcher: executing.fetcher, disk: executing.disk, invalidations: invalidations, jobs: jobs, logger: logger)

        coordinator = try Coordinator(
            stores: root.stores, executing: executing, cluster: peers.cluster, jobs: jobs,
            platforms: settings.worker.platforms, hasClusterKey: hasClusterKey,
            replicatesContexts: settings.cluster.replicatesContexts,
            placementTimeout: settings.cluster.placementTimeout,
            provenanceFields: try ProvenanceFieldFiles.read(settings.provenanceDirectory),
            frontends: settings.frontends, scopes: settings.scopes,
            logger: logger)
        builds = BuildController(
            coordinator: coordinator, name: settings.name, worker: Self.worker(settings, id: root.selfID),
            cacheTTLs: { scope in [settings.cacheTTL] + settings.scopes.applying(to: scope).map(\.policy.cacheTTL) }
        ) { [listing = CDIDeviceCache(settings.devices)] in
            listing.devices.map {
                WorkerDescription.Device(name: $0.name, annotations: $0.annotations, isAllowed: $0.isAllowed)
            }
        }

        history = try Self.history(
            settings, root.stores, executing, hasClusterKey: hasClusterKey, cluster: peers.cluster, jobs: jobs, logger)
        let drain = NodeDrain(
            settings, stores: root.stores, peers: peers, executing: executing, builds: builds, images: savedImages)
        let revoked = try RevokedIdentities(
            maps: peers.maps, root: root.path, authenticatesClients: settings.api.authenticatesClients,
            seedTimeout: settings.cluster.join.isEmpty ? .zero : settings.cluster.seedTimeout,
            remembersPeers: peers.remembersPeers, logger: logger)
        var server = PeerServer(
            stores: root.stores, peers: peers, executing: executing, coordinator: coordinator, history: history.server,
            dashboard: DashboardService(
                root: root.path, records: root.stores.records, digests: peers.digests, dialer: peers.cluster,
                shares: shares, jobs: jobs
            ), drains: DrainService(cluster: peers.cluster, own: drain),
            doctor: Doctor(settings, peers: peers, executing: executing, steps: steps),
            revokedIdentities: revoked, savedImages: savedImages,
            logins: LoginService(
                settings.login, policies: settings.scopes, sign: settings.process.signCertificate,
                hasClusterKey: settings.process.hasClusterKey, dialer: peers.cluster,
                isRevoked: { revoked.revokes($0) }, jobs: jobs, logger: logger),
            spans: settings.process.spans, logger: logger)
        server.services = server.registry()
        self.server = server
        machine = MachineSampler(root: root.path)
        joinDeadline = Mutex(settings.cluster.join.isEmpty ? nil : .now + settings.cluster.seedTimeout)
        addressAnnouncer = Mutex(AddressAnnouncer(peers.announcedAddresses))
        await connectComponents()
    }

    private static func stepExecutor(
        _ settings: NodeConfiguration, _ stores: NodeStores, _ registry: RegistryClient, _ logger: Logger
    ) throws -> ContainerExecutor {
        var configuration = ContainerExecutorConfiguration(root: stores.root)
        configuration.runtimePath = settings.worker.runtimePath
        configuration.forbidsNewPrivileges = settings.worker.forbidsNewPrivileges
        configuration.devices = settings.devices
        configuration.network.mode = settings.worker.networkMode
        configuration.network.range = settings.worker.networkRange
        if !settings.worker.allowsCloudMetadata {
            configuration.network.blockedAddresses = EgressPolicy.metadataAddresses
        }
        configuration.network.notice = { logger.warning("\($0)") }
        configuration.network.dns = settings.dns
        configuration.network.httpLimits = registry.limits(for:)
        configuration.network.requiresProxy = settings.worker.requiresProxyNetwork
        configuration.network.makeProxyAuthority = settings.process.makeProxyAuthority
        configuration.sharesPIDNamespace = settings.worker.sharesPIDNamespace && ContainerExecutor.isRootless
        if settings.worker.sharesPIDNamespace, !ContainerExecutor.isRootless {
            logger.warning("--no-process-sandbox has no effect on a node that runs as root")
        }
        configuration.limits = settings.stepLimits
        configuration.account = { [scopes = settings.scopes] in scopes.account(of: $0) }
        configuration.warn = { logger.warning("\($0)") }
        return try ContainerExecutor(configuration: configuration, snapshots: stores.snapshots)
    }

    private static func history(
        _ settings: NodeConfiguration, _ stores: NodeStores, _ executing: ExecutionParts, hasClusterKey: Bool,
        cluster: ClusterShell, jobs: TaskRegistry, _ logger: Logger
    ) throws -> ClusterHistory {
        var limits = settings.history
        limits.scopes = settings.scopes
        limits.fit(inCacheOf: executing.disk.capacity)
        let store = try HistoryStore(root: stores.root + "/history", limits: limits, logger: logger)
        store.observeDamage { [integrity = executing.integrity] in integrity.recordCorruption(.blob, $0) }
        let own = LocalCoordinator(hasClusterKey: hasClusterKey) { [orphans = executing.executor.orphans] in
            orphans.stop(of: $0, within: $1)
        }
        return ClusterHistory(store: store, own: own, dialer: cluster, jobs: jobs, logger: logger) {
            [blobs = stores.blobs, fetcher = executing.fetcher] document in
            let use = blobs.lease()
            defer { use.end() }
            // The image may have been exported on the node that holds its layers.
            _ = try await fetcher.blobs.fetchFromPeers(document)
            return try blobs.read(document.digest, maximum: document.size)
        }
    }

    /// Describes the node as a BuildKit worker (`buildctl debug workers`).
    private static func worker(_ settings: NodeConfiguration, id: PeerID) -> WorkerDescription {
        let prefix = NodeInfo.workerPrefix
        var worker = WorkerDescription(
            id: "\(id)",
            labels: settings.worker.labels.merging(NodeInfo.workerLabels) { $1 }.merging([
                prefix + "hostname": settings.name,
                prefix + "network": (settings.worker.networkMode == .automatic ? .bridge : settings.worker.networkMode)
                    .rawValue,
            ]) { $1 }, platforms: settings.worker.platforms, version: settings.process.version)
        if let disk = FileSystem.space(at: settings.root) {
            worker.gcPolicies = settings.disk.policies(on: disk.total)
        }
        return worker
    }

    /// Connects the components to each other and to the node, which is now fully initialized.
    private func connectComponents() async {
        peers.reportLoad.fulfil { [weak self] in await self?.reportLoad() }
        await peers.digests.start { [server] in server.answer($0) }
        executing.records.invalidations.observe(
            invalidated: { [weak solver = coordinator.solver] in await solver?.invalidated($0) },
            revoked: { [weak solver = coordinator.solver] in await solver?.resultsRevoked() })
        executing.images.saved.connect(
            settings.savedImages, pullHost: settings.savedImages.registryNames.first ?? registryHosts.first,
            images: savedImages, reader: executing.savedBlobs)
        executing.executor.orphans.revocation.fulfil { [revoked = server.revokedIdentities] in
            try await revoked.waitUntilRevoked($0)
        }
        dashboard.show(self)
        stores.snapshots.observeFailedCopies { [logger] layer, error in
            logger.warning(
                "the files of a COPY could not be written; the step runs again when its result is needed",
                metadata: ["layer": "\(layer)", "error": "\(error)"])
        }
        if let damage = root.recordsDamage { executing.integrity.recordCorruption(.records, damage) }
        builds.observer.fulfil(dashboard)
        await executing.disk.start(self)
        await blockPorts()
        jobs.start { [weak self, listeners] in await listeners.forEach { [weak self] in await self?.blockPorts() } }
    }

    // MARK: Lifecycle

    /// Joins the cluster and serves peers until the task is cancelled or the node leaves.
    package func run() async throws {
        await peers.links.setQueuePolicy { [server] in server.services[$0]?.service.queuePolicy ?? .silent }
        await peers.links.setHandler { [server] service, peer, stream in
            await server.serve(service, from: peer, stream)
        }
        let (left, continuation) = AsyncStream.makeStream(of: Void.self)
        leaving.withLock { $0 = continuation }
        // Background jobs: builds do not wait for them, and `stop` cancels them.
        let report = { @Sendable [weak self] () async -> Void in await self?.reportLoad() }
        jobs.start { [executing] in await executing.health.watch(report) }
        if settings.disk.copiesMin > 1 {
            jobs.start { [replicator = replicator, counters = executing.counters, logger] in
                await replicator.run(counters: counters, logger: logger)
            }
        }
        jobs.start { [executing] in await executing.runner.capabilities.watchNetwork() }
        jobs.start { [peers] in await peers.maps.run() }
        let sweeper = InvalidationSweeper(
            executing.records.invalidations, store: stores.records, digests: peers.digests, logger: logger)
        jobs.start { await sweeper.run() }
        jobs.start { [server] in await server.revokedIdentities.run() }
        jobs.start { [savedImages] in await savedImages.run() }
        jobs.start { [dashboard] in await dashboard.run() }
        jobs.start { [scheduler = coordinator.scheduler, path = stores.root + "/step-times.json", logger] in
            await scheduler.persistRunTimes(at: path, logger: logger)
        }
        let scrubber = Scrubber(
            executing.integrity, bytesPerSecond: settings.scrub.bytesPerSecond, interval: settings.scrub.interval)
        jobs.start { await scrubber.run() }
        jobs.start { await Heap.trimPeriodically() }
        stores.snapshots.backgroundRemover.begin()
        await discover()
        let addresses = await peers.seeds.lookUp()
        await withTaskGroup(of: Void.self) { group in
            group.addTask { await self.peers.cluster.run(seeds: addresses) { await self.handle($0) } }
            group.addTask { await self.watchLoad() }
            group.addTask { await self.coordinator.scheduler.rebalance() }
            group.addTask { await self.maintainLayerMetadata() }
            group.addTask { await self.executing.disk.run() }
            group.addTask { await self.peers.keys.run() }
            group.addTask { await self.history.run() }
            group.addTask { for await _ in left { return } }
            // A child task ends only when the node leaves, or on cancellation.
            await group.next()
            group.cancelAll()
        }
    }

    /// Stops builds, steps and links.
    ///
    /// Steps that other nodes run for this one continue there for a while.
    ///
    /// With `leaving`, the node first announces that it leaves the cluster.
    package func stop(leaving isLeaving: Bool) async {
        let reason = "node \(settings.name) is stopping; submit the build again to another node"
        executing.executor.remote.beginShutdown()
        await builds.stop(reason: reason)
        if isLeaving { await peers.cluster.leave() }
        await peers.discovery?.stop()
        await jobs.stop()
        executing.mounts.dropJournals()
        flushUsageTimes()
        await peers.links.stop()
        steps.shutdown()
        stores.snapshots.waitForBackgroundCopies()
        stores.snapshots.backgroundRemover.finish()
        registry.shutdown()
        coordinator.downloads.shutdown()
    }

    /// Adds the nodes that multicast DNS discovers to the configured seeds.
    private func discover() async {
        guard let discovery = peers.discovery else { return }
        await peers.seeds.setDiscovered([])
        // Anyone on the local network can cause a change, so only one lookup runs at a time.
        let found = LatestValue<[PeerAddress]>()
        jobs.start { [seeds = peers.seeds, cluster = peers.cluster] in
            await found.forEach { addresses in
                await seeds.setDiscovered(addresses)
                await cluster.handle(.seedsResolved(seeds.lookUp()))
            }
        }
        await discovery.start { found.put($0) }
    }

    func finishLeaving() { leaving.withLock(\.self)?.finish() }

    private func handle(_ event: ClusterShell.Event) async {
        switch event {
        case .changed(let change): await memberChanged(change)
        case .delivered(let bytes, let peer): await peers.digests.handle(.delivered(bytes, from: peer))
        case .deliveredDirect(let bytes, let peer):
            if !server.doctor.receiveProbe(bytes, from: peer) { await peers.digests.handle(.direct(bytes, from: peer)) }
        case .mapRootDiffers(let peer): await peers.digests.handle(.rootDiffers(peer))
        }
    }

    private func memberChanged(_ change: MemberChange) async {
        let peer = change.member.id
        if peer != selfID, change.member.isUp { joinDeadline.withLock { $0 = nil } }
        if change.kind != .load, change.kind != .cacheSummary { listeners.put(()) }
        await peers.digests.memberChanged(change, clusterSize: peers.cluster.livePeers.count + 1)
        peers.maps.memberChanged(change)
        savedImages.memberChanged(change)
        await executing.reconciliation.memberChanged(change)
        guard peer != selfID, change.kind == .died || change.kind == .left || change.kind == .restarted else { return }
        await executing.claimServer.nodeLost(peer)
        await coordinator.solver.nodeLost(peer, hasLeft: change.kind == .left)
    }
}
