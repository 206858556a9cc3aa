internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import Contexts
internal import Coordinator
internal import Execution
internal import HTTP
internal import ImageSource
internal import Interfaces
internal import Registry
internal import SavedImages
internal import Worker

/// The parts of a node that read images, downloads and contexts, and that export results.
struct SourceParts: Sendable {
    let memberPorts = MemberPorts()
    let savedImages: SavedImageService
    let savedBlobs: SavedBlobs
    let saved: SavedImageClient
    let registry: RegistryClient
    let blobServer: BlobServer
    let sharing: ImageShare
    let loader: ImageLoader
    let images: RegistryImageSource
    let downloads: HTTPSource
    let contextReplicator: ContextReplicator
    let contexts: LocalSources
    let exports: PeerExportService
    let imagePush: SavedImagePush

    init(_ base: ClusterParts, _ cache: CacheParts) throws {
        let (settings, stores, peers, logger) = (base.settings, base.stores, base.peers, base.logger)
        savedImages = try SavedImageService(
            base.live.setting { $0.configuration.savedImages }, scopes: base.live.scopes, stores: stores,
            cluster: base.cluster, maps: peers.maps,
            fetcher: cache.fetcher, disk: cache.disk, invalidations: cache.invalidations, logger: logger)
        savedBlobs = SavedBlobs(fetcher: cache.blobFetcher, disk: cache.disk, jobs: base.jobs)
        saved = SavedImageClient(
            settings.savedImages, pullHost: settings.registryHosts(advertising: peers.address).first,
            images: savedImages, reader: savedBlobs)
        let resolutions = ResolutionCache()
        registry = RegistryClient(
            configuration: settings.registryConfiguration(
                boundPort: peers.boundPort, memberPorts: memberPorts, live: base.live),
            logger: logger)
        blobServer = BlobServer(fetcher: cache.blobFetcher, registry: registry, disk: cache.disk)
        sharing = ImageShare(fetcher: cache.blobFetcher, registry: registry, resolutions: resolutions, jobs: base.jobs)
        loader = ImageLoader(content: stores.blobs, snapshots: stores.snapshots, index: cache.blobIndex)
        images = RegistryImageSource(
            registry: registry, loader: loader, resolutions: resolutions, sharing: sharing, saved: saved)
        downloads = try HTTPSource(
            content: stores.blobs, snapshots: stores.snapshots, cacheDirectory: stores.root + "/downloads",
            limits: registry.limits(for:))
        contextReplicator = ContextReplicator(
            dialer: base.cluster, snapshots: stores.snapshots, fetcher: cache.fetcher, jobs: base.jobs, logger: logger)
        contexts = try LocalSources(
            root: stores.root + "/contexts", snapshots: stores.snapshots,
            cluster: .init(replicator: contextReplicator, usesReplicas: settings.cluster.replicatesContexts),
            integrity: cache.integrity, scopes: base.live.scopes,
            revocation: { [invalidations = cache.invalidations] in invalidations.table.revocationGeneration(in: $0) })
        exports = PeerExportService(
            runner: ExportRunner(
                loader: loader, registry: registry, fetcher: cache.fetcher, workDirectory: stores.root + "/exports",
                savedImages: saved, fileLists: RecordedFileLists(records: cache.records, fetcher: cache.fetcher)),
            dialer: base.cluster, trees: settings.process.treeSender)
        imagePush = SavedImagePush(exports, index: savedImages, blobs: savedBlobs)
    }
}
