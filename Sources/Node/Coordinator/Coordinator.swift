package import Authorization
package import CacheMounts
package import Cluster
package import ClusterCache
package import ClusterModel
package import ContentStore
package import Contexts
package import Execution
package import ImageSource
package import Interfaces
package import Logging
package import OCI
package import Provenance
internal import Snapshots
internal import Worker

/// What the builds of a node's own clients share.
package struct Coordinator: Sendable {
    /// The node's configuration, as far as it applies to builds; each build has a copy from its start.
    package struct Settings: Sendable {
        /// The platforms that this node runs; in a build's copy, the cluster's default comes before them.
        var platforms: [Platform]
        /// The operator's custom provenance fields.
        let provenanceFields: CustomProvenanceFields
        let frontends: FrontendRestrictions
        let scopes: ScopePolicies
        package var id: SettingsID?
        /// The node's limit on the age of cached results, which those of the scopes add to.
        package var cacheTTL: Duration = .zero
        /// The default platform in the cluster's settings, which wins over those of the nodes.
        package var defaultPlatform: Platform?

        package init(
            platforms: [Platform], provenanceFields: CustomProvenanceFields,
            frontends: FrontendRestrictions, scopes: ScopePolicies
        ) {
            self.platforms = platforms
            self.provenanceFields = provenanceFields
            self.frontends = frontends
            self.scopes = scopes
        }
    }

    var settings: Settings
    let dialer: any PeerDialer
    var solver: SolverShell
    var fetcher: LayerFetcher
    let exports: PeerExportService
    let metadata: SourceMetadata
    let savedImages: SavedImageClient
    let containers: ContainerHost
    /// Tracks the requests that produced the inputs that builds pass to each other.
    let inputProvenance = InputProvenance()
    let recentListings: RecentListings = RecentListings()
    let buildKitDigests: BuildKitDigestCache = BuildKitDigestCache()
    let blobs: ContentStore
    let disk: GarbageCollector
    let shares: NodeShares
    let logger: Logger

    var snapshots: SnapshotStore { fetcher.snapshots }
    var integrity: StoreIntegrity { fetcher.integrity }

    package init(
        _ settings: Settings, dialer: any PeerDialer, solver: SolverShell, fetcher: LayerFetcher,
        exports: PeerExportService, metadata: SourceMetadata, savedImages: SavedImageClient, containers: ContainerHost,
        blobs: ContentStore, disk: GarbageCollector, shares: NodeShares, logger: Logger
    ) {
        self.settings = settings
        self.dialer = dialer
        self.solver = solver
        self.fetcher = fetcher
        self.exports = exports
        self.metadata = metadata
        self.savedImages = savedImages
        self.containers = containers
        self.blobs = blobs
        self.disk = disk
        self.shares = shares
        self.logger = logger
    }
}

extension SolverShell {
    /// Creates the shell of a node's builds, which reads their sources from clients, registries and the web.
    package init(
        dispatcher: Dispatcher, metadata: SourceMetadata, contexts: LocalSources, contents: ContentDigests,
        records: RecordIndex, disk: GarbageCollector, leases: LeaseRenewal, users: ResultUsers,
        policies: LiveSetting<ScopePolicies>,
        mounts: ClusterMounts
    ) {
        let sources = SourceIdentification(
            metadata: metadata, local: contexts, contents: contents, dialer: dispatcher.dialer, records: records,
            disk: disk)
        self.init(
            dispatcher: dispatcher, sources: sources, leases: leases, users: users, policies: policies, mounts: mounts)
    }
}
