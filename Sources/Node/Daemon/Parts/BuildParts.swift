internal import Authorization
internal import Bucket
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import ContentStore
internal import Coordinator
internal import Dashboard
internal import Execution
internal import GarbageCollection
internal import History
internal import ImageSource
internal import Interfaces
internal import OCI
internal import Provenance
internal import Worker

/// The parts of a node that coordinate and record the builds of its own clients.
struct BuildParts: Sendable {
    let defaultPlatform: DefaultPlatform
    let settingsGate: SettingsGate
    let scheduler: SchedulerShell
    let dispatcher: Dispatcher
    let contents: ContentDigests
    let solver: SolverShell
    let shownBuilds: DashboardBuilds
    let controller: BuildController
    let history: ClusterHistory

    init(_ base: ClusterParts, _ cache: CacheParts, _ sources: SourceParts, _ steps: StepParts) async throws {
        let (settings, cluster, scopes) = (base.settings, base.cluster, base.live.scopes)
        scheduler = SchedulerShell(executor: steps.executor, dialer: cluster, clock: cluster.clock)
        dispatcher = Dispatcher(
            scheduler: scheduler, executor: steps.executor, placementTimeout: settings.cluster.placementTimeout,
            logger: base.logger)
        contents = ContentDigests(fetcher: cache.fetcher, disk: cache.disk, dialer: cluster)
        let metadata = SourceMetadata(
            images: sources.images, layouts: OCILayoutSource(loader: sources.loader), downloads: sources.downloads,
            repositories: steps.repositories)
        solver = SolverShell(
            dispatcher: dispatcher, metadata: metadata, contexts: sources.contexts, contents: contents,
            records: cache.records, disk: cache.disk, leases: cache.leases, users: cache.resultUsers, policies: scopes,
            mounts: steps.mounts)
        let provenanceFields: CustomProvenanceFields = try ProvenanceFieldFiles.read(settings.provenanceDirectory)
        let buildSettings: LiveSetting<Coordinator.Settings> = base.live.setting { snapshot in
            let effective: NodeConfiguration = snapshot.configuration
            var result: Coordinator.Settings = Coordinator.Settings(
                platforms: effective.worker.platforms, provenanceFields: provenanceFields,
                frontends: effective.frontends, scopes: effective.scopes)
            result.id = snapshot.id
            result.cacheTTL = effective.cacheTTL
            result.defaultPlatform = snapshot.document.values.worker.defaultPlatform
            return result
        }
        let coordinator = Coordinator(
            buildSettings.current,
            dialer: cluster, solver: solver, fetcher: cache.fetcher, exports: sources.exports, metadata: metadata,
            savedImages: sources.saved,
            containers: ContainerHost(
                steps: steps.containers, capabilities: steps.capabilities, health: steps.health,
                usage: base.counters.scopes, jobs: base.jobs),
            blobs: base.stores.blobs, disk: cache.disk, shares: steps.shares, logger: base.logger)
        shownBuilds = DashboardBuilds(url: settings.dashboardLink(advertising: base.peers.address), dialer: cluster)
        defaultPlatform = try await DefaultPlatform(
            own: settings.worker.platforms.first ?? .host, configured: settings.worker.defaultPlatform,
            selfID: base.root.selfID, hasFormerMembers: !base.peers.remembered.isEmpty,
            hasSeeds: !settings.cluster.join.isEmpty, maps: base.peers.maps)
        let copy: SettingsCopy? = cache.bucket.flatMap {
            base.root.ringFile == nil ? nil : SettingsCopy(of: base.settingsService, in: $0, keys: base.peers.keys)
        }
        settingsGate = SettingsGate(base.settingsService, copy: copy, cluster: cluster)
        controller = BuildController(
            coordinator: coordinator, scheduler: scheduler, name: settings.name,
            worker: settings.workerDescription(id: base.root.selfID), defaultPlatform: defaultPlatform,
            checkpointed: settings.cluster.replicatesContexts ? (base.stores, steps.mounts) : nil,
            observer: shownBuilds, usage: base.counters.scopes, jobs: base.jobs,
            settings: buildSettings,
            catchUpWithSettings: { [gate = settingsGate, removal = base.removal] in
                if let refusal = removal.refusal { throw BuildError(refusal) }
                if let refusal = await gate.refusalOfBuild() { throw BuildError(refusal) }
            }
        ) { [listing = CDIDeviceCache(settings.devices)] in
            listing.devices.map {
                WorkerDescription.Device(name: $0.name, annotations: $0.annotations, isAllowed: $0.isAllowed)
            }
        }
        history = try Self.openHistory(base, cache)
    }

    private static func openHistory(_ base: ClusterParts, _ cache: CacheParts) throws -> ClusterHistory {
        let (stores, blobs) = (base.stores, cache.blobFetcher)
        var limits = base.settings.history
        limits.scopes = base.live.scopes
        limits.fit(inCacheOf: cache.disk.capacity)
        let store = try HistoryStore(root: stores.root + "/history", limits: limits, logger: base.logger) {
            stores.corruption.record(.blob, $0)
        }
        let own = LocalCoordinator(builds: base.settings.process.runningBuilds)
        return ClusterHistory(
            store: store, own: own, dialer: base.cluster, jobs: base.jobs, logger: base.logger, bucket: blobs.bucket,
            summaryFolder: try cache.bucket?.folder("summaries")
        ) { document, holders in
            let use = stores.blobs.lease()
            defer { use.end() }
            // The image may have been exported on the node that holds its layers.
            _ = try await blobs.fetchFromPeers(document, holders: holders)
            return try stores.blobs.read(document.digest, maximum: document.size)
        }
    }
}
