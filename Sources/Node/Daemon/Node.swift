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
    package let administration: any ClusterAdministration
    let settingsGate: SettingsGate
    let joins: JoinService
    let imageBackend: NodeImages
    let status: NodeStatus
    let activities: ActivityService
    let drains: DrainService
    let doctor: Doctor
    let logins: LoginService
    let signIns: SignInService
    let revocations: RevokedIdentities
    /// Nil unless the node authenticates clients.
    let revocationGate: RevocationGate?
    let bucket: BucketClient?

    var selfID: PeerID { root.selfID }
    package var images: any SavedImageBackend { imageBackend }
    /// Whether a step runs in the network namespace of this node.
    package var hasHostNetworkSteps: Bool { status.steps.hasHostNetworkSteps }
    /// The advertised address, for messages.
    package var peerAddress: String { "\(peers.address)" }

    /// Opens the root directory, cleans up after a crash, binds the peer port, and starts the components.
    ///
    /// Call `run` to join the cluster. `live` is for a caller that needs the changing settings itself.
    package init(_ settings: NodeConfiguration, live: LiveSettings? = nil, logger: Logger) async throws {
        let base = try await ClusterParts(settings, live: live ?? LiveSettings(settings), logger: logger)
        let scopes: LiveSetting<ScopePolicies> = base.live.scopes
        let joining: JoinParts = try JoinParts(base)
        let stored = try CacheParts(base)
        let sources = try SourceParts(base, stored)
        let steps = try StepParts(base, stored, sources)
        let own = try await BuildParts(base, stored, sources, steps)

        let (stores, peers, cluster, jobs) = (base.stores, base.peers, base.cluster, base.jobs)
        let (snapshots, digests, counters) = (stores.snapshots, peers.digests, base.counters)
        let (records, disk, executor, builds) = (stored.records, stored.disk, steps.executor, own.controller)
        let drain = DrainTracker()
        let revocationGate: RevocationGate? = base.revocationGate(bucket: stored.bucket)

        let bucketService = stored.bucket.map {
            BucketService(
                $0,
                sources: [
                    BucketRecords(store: stores.records, records: records), steps.mounts, sources.savedImages,
                    own.scheduler,
                ] + [own.history.archive].compactMap(\.self),
                scopes: scopes, stores: stores, integrity: stored.integrity, cluster: cluster,
                drainTimeout: settings.cluster.drainTimeout, jobs: jobs)
        }
        let findings: ClusterFindings = ClusterFindings(
            settings: base.settingsService, reports: base.reports, platform: own.defaultPlatform,
            removal: base.removal)
        let cacheSize = CacheSize { stores.snapshots.totals.bytes }
        let status = NodeStatus(
            findings: findings, stores: stores, peers: peers, builds: builds, executor: executor,
            steps: steps.containers,
            health: steps.health, disk: disk, savedImages: sources.savedImages, cacheSize: cacheSize,
            counters: counters, drain: drain,
            bucket: bucketService)
        let dashboard = DashboardService(
            node: status, builds: own.shownBuilds, dialer: cluster, shares: steps.shares, jobs: jobs)
        let doctor = Doctor(
            settings, peers: peers, health: steps.health, steps: steps.containers, bucket: bucketService,
            signIns: base.signIns, cluster: findings)
        let activities = ActivityService(executor.activities, dialer: cluster)
        let recordServer = RecordServer(records: records) { steps.slots.current }

        let configuredComponents: [(any NodeComponent)?] = [
            // Resources, which stop when nothing uses them any more.
            ShutdownAction { sources.downloads.shutdown() },
            ShutdownAction { sources.registry.shutdown() },
            BackgroundTask { snapshots.backgroundRemover.begin() },
            ShutdownAction { snapshots.backgroundRemover.finish() },
            ShutdownAction { steps.containers.shutdown() },
            ShutdownAction { await peers.links.stop() },

            // Services. They stop after all jobs have ended, while the links are still open.
            digests,
            peers.maps,
            peers.keys,
            peers.stalls,
            base.rootMembers,
            base.revoked,
            revocationGate,
            base.logins,
            base.signIns,
            base.settingsService,
            base.reports,
            base.removal,
            joining.tokens,
            joining.service,
            joining.renewal,

            // A drain copies these first: unlike results, they are not rebuilt on demand.
            sources.savedImages,
            // A drain copies no results to peers once the bucket has them.
            bucketService,
            own.settingsGate.copy,
            recordServer,
            RecordReconciliation(
                store: stores.records, records: records, fetcher: stored.fetcher, dialer: cluster, jobs: jobs,
                logger: logger),
            InvalidationSweeper(stored.invalidations, store: stores.records, digests: digests, logger: logger),
            ResultReplication(
                settings.disk, stores: stores, records: records, digests: digests, dialer: cluster, counters: counters,
                logger: logger),
            ReplicaReceiver(
                stores: stores, records: records, fetcher: stored.fetcher, cluster: cluster, digests: digests),
            LayerService(snapshots: snapshots, integrity: stored.integrity, counters: counters),
            LayerMetadataWriter(stores: stores, logger: logger),
            sources.blobServer,
            ImageShareService(sources.sharing, blobs: sources.blobServer),
            stored.integrity,
            Scrubber(
                stored.integrity, bytesPerSecond: settings.scrub.bytesPerSecond, interval: settings.scrub.interval),
            CachedBlobs(stores.blobs),
            steps.mounts,
            sources.contexts,
            sources.contextReplicator,
            CachedRepositories(steps.repositories.store, policies: scopes),
            CachedPulls(snapshots),
            InternalData(root: stores.root),
            base.claims,
            executor.scopeSlots,
            activities,
            steps.health,
            steps.capabilities,
            PortBlocker(
                settings, peers: peers, steps: steps.containers, memberPorts: sources.memberPorts, logger: logger),
            ExecutionService(executor: executor) { await own.solver.session(of: $0) },
            ExportServer(exports: sources.exports, imagePush: sources.imagePush),
            SessionServer { await own.solver.session(of: $0) ?? sources.imagePush.session(of: $0) },
            own.contents,
            own.scheduler,
            BackgroundTask { await own.scheduler.persistProfiles(in: stores.root, logger: logger) },
            own.solver,
            own.history,
            own.history.summaries,
            DiskLoanRecall(disk: disk, history: own.history, logger: logger),
            dashboard,
            doctor,
            ScopeUsageService(counters: counters.scopes, dialer: cluster),
            LoadReporter(
                requests: base.loadRequests, peers: peers, stores: stores, cacheSize: cacheSize, slots: steps.slots,
                activities: executor.activities,
                dispatcher: own.dispatcher, health: steps.health, capabilities: steps.capabilities,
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
            policies: scopes, stores: stores, records: records, users: stored.resultUsers,
            integrity: stored.integrity, blobIndex: stored.blobIndex,
            digests: digests, dialer: cluster, probeLayers: { steps.probe.probeLayers },
            hasPeerCalls: { drain.peerCalls > 0 }
        )
        let cache = NodeCache(
            layers: layers, owners: listed, disk: disk, scopeUsage: counters.scopes, size: cacheSize,
            isBusy: { drain.peerCalls > 0 || builds.hasBuilds })
        drains = DrainService(
            cluster: cluster,
            own: NodeDrain(
                name: settings.name, timeout: settings.cluster.drainTimeout, components: listed, tracker: drain,
                cluster: cluster, builds: builds, executor: executor, counters: counters))
        components = listed + [cache, UsageService(dialer: cluster, disk: disk, cache: cache), drains]
        status.components.fulfil(components)
        server = PeerServer(components, drain: drain, cluster: cluster, spans: settings.process.spans, logger: logger)
        membership = GossipListener(
            peers: peers, components: components, records: recordServer, doctor: doctor, seedTimeout: base.seedTimeout,
            jobs: jobs)
        imageBackend = NodeImages(
            settings: settings, scopes: scopes, service: sources.savedImages,
            savedBlobs: sources.savedBlobs,
            pusher: sources.imagePush, activities: executor.activities, cluster: cluster)
        administration = NodeAdministration(
            settings: SettingsChange(service: base.settingsService, cluster: cluster, copy: own.settingsGate.copy),
            tokens: joining.tokens, removal: base.removal, reports: base.reports)
        settingsGate = own.settingsGate
        joins = joining.service
        self.settings = settings
        self.logger = logger
        self.jobs = jobs
        root = base.root
        self.peers = peers
        self.builds = builds
        history = own.history
        savedImages = sources.savedImages
        self.dashboard = dashboard
        self.status = status
        self.doctor = doctor
        logins = base.logins
        signIns = base.signIns
        revocations = base.revoked
        self.revocationGate = revocationGate
        self.cache = cache
        self.activities = activities
        bucket = stored.bucket
        for component in components { await component.start() }
    }

    /// Tells the cluster where the client API listens, so that clients learn of this node.
    package func announce(listening addresses: [APIAddress]) { status.findings.reports.announce(addresses) }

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
