internal import Authorization
internal import Bucket
internal import CacheMounts
internal import CacheRecords
internal import Cluster
internal import ClusterCache
internal import ClusterKeys
internal import ClusterModel
internal import ContentStore
internal import Contexts
package import Coordinator
package import Dashboard
internal import Execution
internal import Files
internal import Foundation
internal import GarbageCollection
internal import GitSource
internal import HTTP
package import History
internal import ImageSource
package import Interfaces
package import Logging
internal import Login
internal import OCI
internal import Processes
internal import Registry
package import SavedImages
internal import Snapshots
internal import Sodium
internal import Tasks
internal import Wire
internal import Worker

/// A node: a list of components, and the parts of them that its client API and HTTP port use.
///
/// All nodes are equal. Each component is complete when it is constructed, and gets only what was constructed before it.
package final class Node: Sendable {
    let settings: NodeConfiguration
    let logger: Logger
    let jobs: TaskRegistry
    let root: NodeRoot
    let peers: PeerNetwork
    /// In the order of their start.
    let components: [any NodeComponent]
    let server: PeerServer
    let membership: GossipListener
    /// Fulfilled when `peerbuild leave` has taken the node out of its cluster.
    let left = Promise<Void>()

    /// The builds of this node's clients.
    package let builds: BuildController
    /// Records of the cluster's builds.
    package let history: ClusterHistory
    /// The cluster's saved images.
    package let savedImages: SavedImageService
    package let cache: any LocalCache
    package let dashboard: DashboardService
    let imageBackend: NodeImages
    let status: NodeStatus
    let activities: ActivityService
    let drains: DrainService
    let doctor: Doctor
    let logins: LoginService
    let signIns: SignInService
    let revocations: RevokedIdentities
    let bucket: BucketClient?

    var selfID: PeerID { root.selfID }
    package var images: any SavedImageBackend { imageBackend }
    /// The advertised address, for messages.
    package var peerAddress: String { "\(peers.address)" }

    /// Opens the root directory, cleans up after a crash, binds the peer port, and starts the components.
    ///
    /// Call `run` to join the cluster.
    package init(_ settings: NodeConfiguration, logger: Logger) async throws {
        var configured = settings
        configured.scopes.untrustedSlots = max(settings.scopes.untrustedSlots, settings.worker.slots)
        let (settings, scopes) = (configured, configured.scopes)
        let (jobs, counters, drain) = (TaskRegistry(), RuntimeCounters(), DrainTracker())
        let (resultUsers, loadRequests) = (ResultUsers(), LatestValue<Void>())

        // The root directory and the cluster.
        let root = try NodeRoot(settings, logger)
        let (stores, snapshots, hasClusterKey) = (root.stores, root.stores.snapshots, root.ring.hasClusterKey)
        let peers = try await PeerNetwork(settings, root: root, jobs: jobs, logger: logger) { loadRequests.put(()) }
        let (cluster, digests) = (peers.cluster, peers.digests)
        let claims = ClaimServer { await cluster.waitAfterPause() }
        let seedTimeout = settings.cluster.join.isEmpty ? nil : settings.cluster.seedTimeout
        let revoked = try RevokedIdentities(
            maps: peers.maps, root: stores.root, authenticatesClients: settings.api.authenticatesClients,
            seedTimeout: seedTimeout ?? .zero, remembersPeers: peers.remembersPeers, logger: logger)
        let logins = LoginService(
            settings.login, policies: scopes, sign: settings.process.signCertificate,
            hasClusterKey: settings.process.hasClusterKey, dialer: cluster, isRevoked: { revoked.revokes($0) },
            jobs: jobs, logger: logger)
        signIns = try SignInService(
            logins, pageURL: settings.http.dashboardURL, authorityPath: settings.api.tlsCA, tokens: peers.tokens,
            maps: peers.maps)

        // Records, layers and blobs.
        let claimClient = ClaimClient(claimServer: claims, dialer: cluster, logger: logger)
        let bucket = try BucketClient(
            settings.bucket, environment: ProcessInfo.processInfo.environment, snapshots: snapshots, maps: peers.maps,
            claims: claimClient, jobs: jobs, logger: logger)
        let invalidations = try Invalidations(
            maps: peers.maps, former: stores.records.formerInvalidations(), users: resultUsers,
            seed: settings.process.randomSeed
        ) { await InvalidationSweeper.sweep($0, in: stores.records, digests: digests, logger: logger) }
        let records = RecordIndex(
            store: stores.records, snapshots: snapshots, digests: digests, invalidations: invalidations, bucket: bucket,
            dialer: cluster, counters: counters, logger: logger)
        let disk = GarbageCollector(
            settings.disk, at: stores.root, logger: logger, meters: counters.meters, scopes: scopes,
            layerBytes: { stores.snapshots.totals.bytes }, disk: { FileSystem.space(at: stores.root) },
            inodes: { FileSystem.inodes(at: stores.root) })
        let integrity = try StoreIntegrity(
            stores: stores, records: records, dialer: cluster, jobs: jobs, logger: logger)
        let leases = LeaseRenewal(dialer: cluster, interval: settings.process.leaseRenewalInterval, logger: logger)
        let blobIndex = try LayerBlobIndex(directory: stores.root + "/layer-blobs")
        let blobFetcher = BlobFetcher(
            content: stores.blobs, proofs: blobIndex.proofs, dialer: cluster, counters: counters,
            hasClusterKey: hasClusterKey, bucket: bucket, logger: logger)
        let fetcher = LayerFetcher(
            snapshots: snapshots, blobs: blobFetcher, dialer: cluster, counters: counters, leases: leases,
            integrity: integrity, disk: disk, logger: logger)

        // Images, other sources, and exports.
        let savedImages = try SavedImageService(
            settings.savedImages, scopes: scopes, stores: stores, cluster: cluster, maps: peers.maps,
            fetcher: fetcher, disk: disk, invalidations: invalidations, logger: logger)
        let savedBlobs = SavedBlobs(fetcher: blobFetcher, disk: disk, jobs: jobs)
        let saved = SavedImageClient(
            settings.savedImages, pullHost: settings.registryHosts(advertising: peers.address).first,
            images: savedImages, reader: savedBlobs)
        let (memberPorts, resolutions) = (MemberPorts(), ResolutionCache())
        let registry = RegistryClient(
            configuration: settings.registryConfiguration(boundPort: peers.boundPort, memberPorts: memberPorts),
            logger: logger)
        let blobServer = BlobServer(fetcher: blobFetcher, registry: registry, disk: disk)
        let sharing = ImageShare(fetcher: blobFetcher, registry: registry, resolutions: resolutions, jobs: jobs)
        let loader = ImageLoader(content: stores.blobs, snapshots: snapshots, index: blobIndex)
        let imageSource = RegistryImageSource(
            registry: registry, loader: loader, resolutions: resolutions, sharing: sharing, saved: saved)
        let downloads = try HTTPSource(
            content: stores.blobs, snapshots: snapshots, cacheDirectory: stores.root + "/downloads",
            limits: registry.limits(for:))
        let contextReplicator = ContextReplicator(
            dialer: cluster, snapshots: snapshots, fetcher: fetcher, jobs: jobs, logger: logger)
        let contexts = try LocalSources(
            root: stores.root + "/contexts", snapshots: snapshots,
            cluster: .init(
                replicator: contextReplicator, usesReplicas: settings.cluster.replicatesContexts),
            integrity: integrity, scopes: scopes)
        let exports = PeerExportService(
            runner: ExportRunner(
                loader: loader, registry: registry, fetcher: fetcher, workDirectory: stores.root + "/exports",
                savedImages: saved, fileLists: RecordedFileLists(records: records, fetcher: fetcher)),
            dialer: cluster, trees: settings.process.treeSender)
        let imagePush = SavedImagePush(exports, index: savedImages, blobs: savedBlobs)

        // Steps, for any coordinator.
        let stepSettings = settings.stepConfiguration(registry: registry, logger: logger)
        let slots = Slots.ofSteps(
            count: settings.worker.slots, spare: settings.worker.spareSlots, lendsSlots: settings.worker.lendsSlots,
            in: stepSettings, clock: cluster.clock)
        var mountSettings = settings.mounts
        mountSettings.scopes = scopes
        let mounts = try ClusterMounts(
            MountDirectories(root: stores.root, mountSettings, fetcher: fetcher, disk: disk), mountSettings,
            claims: claimClient, invalidations: invalidations, maps: peers.maps, isDraining: { cluster.isDraining },
            seed: RandomBytes.seed(), jobs: jobs, logger: logger)
        let steps = try ContainerExecutor(configuration: stepSettings, snapshots: snapshots, cacheMounts: mounts)
        let repositories = try GitSource(
            snapshots: snapshots, directory: stores.root + "/git", limits: registry.limits(for:),
            memory: steps.limitGit(in:), blobPath: { stores.blobs.path(of: $0) },
            forwardAgent: { try await ForwardedSSHAgent.withSocket($0, of: $1, $2) })
        let shares = NodeShares(
            policies: scopes, memoryBytes: Int(clamping: steps.machineMemoryBytes ?? 0), cpus: CPULimit.count)
        let capabilities = settings.capabilities(of: root.selfID, steps: steps)
        let probe = RuntimeProbe(steps: steps, snapshots: snapshots)
        let health = RuntimeHealth(probe: probe, jobs: jobs, logger: logger) { loadRequests.put(()) }
        let executor = Executor(
            runner: WorkerStepRunner(
                steps: steps, images: imageSource, repositories: repositories, records: records, fetcher: fetcher,
                disk: disk, health: health, capabilities: capabilities, dialer: cluster, usage: counters.scopes,
                users: resultUsers, loader: loader, jobs: jobs, logger: logger),
            layers: snapshots, records: records, slots: slots, claimServer: claims, dialer: cluster,
            clock: cluster.clock, counters: counters, shares: shares,
            waitUntilRevoked: { try await revoked.waitUntilRevoked($0) }, jobs: jobs, logger: logger)

        // The builds of this node's clients.
        let scheduler = SchedulerShell(executor: executor, dialer: cluster, clock: cluster.clock)
        let dispatcher = Dispatcher(
            scheduler: scheduler, executor: executor, dialer: cluster, clock: cluster.clock,
            hasClusterKey: hasClusterKey, placementTimeout: settings.cluster.placementTimeout, jobs: jobs,
            logger: logger)
        let contents = ContentDigests(fetcher: fetcher, disk: disk, dialer: cluster)
        let metadata = SourceMetadata(
            images: imageSource, layouts: OCILayoutSource(loader: loader), downloads: downloads,
            repositories: repositories)
        let solver = SolverShell(
            dispatcher: dispatcher, metadata: metadata, contexts: contexts, contents: contents, records: records,
            disk: disk, leases: leases, users: resultUsers, policies: scopes, mounts: mounts)
        let coordinator = Coordinator(
            .init(
                platforms: settings.worker.platforms, hasClusterKey: hasClusterKey,
                provenanceFields: try ProvenanceFieldFiles.read(settings.provenanceDirectory),
                frontends: settings.frontends, scopes: scopes),
            dialer: cluster, solver: solver, fetcher: fetcher, exports: exports, metadata: metadata, savedImages: saved,
            containers: ContainerHost(
                steps: steps, capabilities: capabilities, health: health, usage: counters.scopes, jobs: jobs),
            blobs: stores.blobs, disk: disk, shares: shares, logger: logger)
        let shownBuilds = DashboardBuilds(url: settings.dashboardLink(advertising: peers.address), dialer: cluster)
        let builds = BuildController(
            coordinator: coordinator, scheduler: scheduler, name: settings.name,
            worker: settings.workerDescription(id: root.selfID),
            checkpointed: settings.cluster.replicatesContexts ? (stores, mounts) : nil, observer: shownBuilds,
            usage: counters.scopes, jobs: jobs,
            cacheTTLs: { scope in [settings.cacheTTL] + scopes.applying(to: scope).map(\.policy.cacheTTL) }
        ) { [listing = CDIDeviceCache(settings.devices)] in
            listing.devices.map {
                WorkerDescription.Device(name: $0.name, annotations: $0.annotations, isAllowed: $0.isAllowed)
            }
        }
        let local = LocalCoordinator(builds: settings.process.runningBuilds, hasClusterKey: hasClusterKey)
        let history = try Self.history(
            settings, stores, local, blobs: blobFetcher, cacheBytes: disk.capacity, dialer: cluster, jobs: jobs, logger)

        let bucketService = bucket.map {
            BucketService(
                $0,
                sources: [
                    BucketRecords(store: stores.records, records: records), mounts, savedImages,
                    scheduler,
                ] + [history.archive].compactMap(\.self),
                scopes: scopes, stores: stores, integrity: integrity, cluster: cluster,
                drainTimeout: settings.cluster.drainTimeout, jobs: jobs)
        }
        let cacheSize = CacheSize { stores.snapshots.totals.bytes }
        let status = NodeStatus(
            settings: settings, stores: stores, peers: peers, builds: builds, executor: executor, steps: steps,
            health: health, disk: disk, cacheSize: cacheSize, counters: counters, drain: drain, bucket: bucketService)
        let dashboard = DashboardService(node: status, builds: shownBuilds, dialer: cluster, shares: shares, jobs: jobs)
        let doctor = Doctor(
            settings, peers: peers, health: health, steps: steps, bucket: bucketService)
        let activities = ActivityService(executor.activities, dialer: cluster)
        let recordServer = RecordServer(records: records) { slots.current }

        let configuredComponents: [(any NodeComponent)?] = [
            // Resources, which stop when nothing uses them any more.
            ShutdownAction { downloads.shutdown() },
            ShutdownAction { registry.shutdown() },
            BackgroundTask { snapshots.backgroundRemover.begin() },
            ShutdownAction { snapshots.backgroundRemover.finish() },
            ShutdownAction { steps.shutdown() },
            ShutdownAction { await peers.links.stop() },

            // Services. They stop after all jobs have ended, while the links are still open.
            digests,
            peers.maps,
            peers.keys,
            peers.stalls,
            revoked,
            logins,
            signIns,

            // A drain copies these first: unlike results, they are not rebuilt on demand.
            savedImages,
            // A drain copies no results to peers once the bucket has them.
            bucketService,
            recordServer,
            RecordReconciliation(
                store: stores.records, records: records, fetcher: fetcher, dialer: cluster, jobs: jobs, logger: logger),
            InvalidationSweeper(invalidations, store: stores.records, digests: digests, logger: logger),
            ResultReplication(
                settings.disk, stores: stores, records: records, digests: digests, dialer: cluster, counters: counters,
                logger: logger),
            ReplicaReceiver(stores: stores, records: records, fetcher: fetcher, cluster: cluster, digests: digests),
            LayerService(snapshots: snapshots, integrity: integrity, counters: counters),
            LayerMetadataWriter(stores: stores, logger: logger),
            blobServer,
            ImageShareService(sharing, blobs: blobServer),
            integrity,
            Scrubber(integrity, bytesPerSecond: settings.scrub.bytesPerSecond, interval: settings.scrub.interval),
            CachedBlobs(stores.blobs),
            mounts,
            contexts,
            contextReplicator,
            CachedRepositories(repositories.store, policies: scopes),
            CachedPulls(snapshots),
            InternalData(root: stores.root),
            claims,
            executor.scopeSlots,
            activities,
            health,
            capabilities,
            PortBlocker(settings, peers: peers, steps: steps, memberPorts: memberPorts, logger: logger),
            ExecutionService(executor: executor, dialer: cluster) { await solver.session(of: $0) },
            ExportServer(exports: exports, cachePush: CachePush(exports), imagePush: imagePush),
            SessionServer(session: { await solver.session(of: $0) }, hasClusterKey: hasClusterKey),
            contents,
            scheduler,
            BackgroundTask { await scheduler.persistProfiles(in: stores.root, logger: logger) },
            solver,
            history,
            DiskLoanRecall(disk: disk, history: history, logger: logger),
            dashboard,
            doctor,
            ScopeUsageService(counters: counters.scopes, dialer: cluster),
            LoadReporter(
                requests: loadRequests, peers: peers, stores: stores, cacheSize: cacheSize, slots: slots,
                activities: executor.activities,
                dispatcher: dispatcher, health: health, capabilities: capabilities,
                machine: MachineSampler(root: stores.root),
                platforms: settings.worker.platforms, changedFiles: settings.process.changedFiles),
            BackgroundTask { await Heap.trimPeriodically() },

            // This ends every `run`. What follows stops earlier, because it needs jobs to do so.
            ShutdownAction { await jobs.stop() },
            ShutdownAction { await peers.discovery?.stop() },
            cluster,
            ShutdownAction { await bucketService?.finish() },
            builds,
            // Before the builds stop, so that their steps on other nodes keep running.
            executor.remote,
        ]
        let listed = configuredComponents.compactMap { $0 }

        // These work on the listed components, and have nothing to start or stop.
        let layers = CachedLayers(
            .init(
                copiesMin: settings.disk.copiesMin, evictionDelay: settings.process.evictionDelay,
                gossipPeriod: peers.gossipPeriod),
            policies: scopes, stores: stores, records: records, users: resultUsers, blobIndex: blobIndex,
            digests: digests, dialer: cluster, probeLayers: { probe.probeLayers }, hasPeerCalls: { drain.peerCalls > 0 }
        )
        let cache = NodeCache(
            layers: layers, owners: listed, disk: disk, scopeUsage: counters.scopes, size: cacheSize,
            isBusy: { drain.peerCalls > 0 || builds.hasBuilds })
        drains = DrainService(
            cluster: cluster,
            own: NodeDrain(
                settings, components: listed, tracker: drain, cluster: cluster, builds: builds, executor: executor,
                counters: counters))
        components = listed + [cache, UsageService(dialer: cluster, disk: disk, cache: cache), drains]
        status.components.fulfil(components)
        server = PeerServer(components, drain: drain, cluster: cluster, spans: settings.process.spans, logger: logger)
        membership = GossipListener(
            peers: peers, components: components, records: recordServer, doctor: doctor, seedTimeout: seedTimeout,
            jobs: jobs)
        imageBackend = NodeImages(
            settings: settings, hasClusterKey: hasClusterKey, service: savedImages, savedBlobs: savedBlobs,
            pusher: imagePush, activities: executor.activities, cluster: cluster)
        (self.settings, self.logger, self.jobs, self.root, self.peers) = (settings, logger, jobs, root, peers)
        (self.builds, self.history, self.savedImages, self.dashboard) = (builds, history, savedImages, dashboard)
        (self.status, self.doctor, self.logins, revocations) = (status, doctor, logins, revoked)
        (self.cache, self.activities, self.bucket) = (cache, activities, bucket)
        for component in components { await component.start() }
    }

    private static func history(
        _ settings: NodeConfiguration, _ stores: NodeStores, _ own: LocalCoordinator, blobs: BlobFetcher,
        cacheBytes: Int64, dialer: any PeerDialer, jobs: TaskRegistry, _ logger: Logger
    ) throws -> ClusterHistory {
        var limits = settings.history
        limits.scopes = settings.scopes
        limits.fit(inCacheOf: cacheBytes)
        let store = try HistoryStore(root: stores.root + "/history", limits: limits, logger: logger) {
            stores.corruption.record(.blob, $0)
        }
        return ClusterHistory(store: store, own: own, dialer: dialer, jobs: jobs, logger: logger, bucket: blobs.bucket)
        {
            document, holders in
            let use = stores.blobs.lease()
            defer { use.end() }
            // The image may have been exported on the node that holds its layers.
            _ = try await blobs.fetchFromPeers(document, holders: holders)
            return try stores.blobs.read(document.digest, maximum: document.size)
        }
    }

    /// Joins the cluster and serves peers until the task is cancelled or the node leaves.
    ///
    /// The background work of the components continues until `stop`.
    package func run() async throws {
        await server.listen(on: peers.links)
        for component in components { jobs.start { await component.run() } }
        await withTaskGroup(of: Void.self) { group in
            group.addTask { await self.membership.run() }
            group.addTask { try? await self.left.value }
            await group.next()
            group.cancelAll()
        }
    }

    /// Stops builds, steps and links.
    ///
    /// Steps that other nodes run for this one continue there for a while.
    ///
    /// With `leaving`, the node first announces that it leaves the cluster.
    package func stop(leaving: Bool) async {
        for component in components.reversed() { await component.stop(leaving: leaving) }
    }
}
