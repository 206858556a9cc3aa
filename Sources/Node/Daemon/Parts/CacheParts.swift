internal import Bucket
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import ContentStore
internal import Files
internal import Foundation
internal import GarbageCollection
internal import ImageSource
internal import Interfaces
internal import Logging
internal import Snapshots

/// The parts of a node that keep records, layers and blobs, and fetch them from peers or the bucket.
struct CacheParts: Sendable {
    let resultUsers = ResultUsers()
    let bucket: BucketClient?
    let invalidations: Invalidations
    let records: RecordIndex
    let disk: GarbageCollector
    let integrity: StoreIntegrity
    let leases: LeaseRenewal
    let blobIndex: LayerBlobIndex
    let blobFetcher: BlobFetcher
    let fetcher: LayerFetcher

    init(_ base: ClusterParts) throws {
        let (settings, stores, peers, logger) = (base.settings, base.stores, base.peers, base.logger)
        bucket = try BucketClient(
            settings.bucket, environment: ProcessInfo.processInfo.environment, snapshots: stores.snapshots,
            maps: peers.maps, claims: base.claimClient, jobs: base.jobs, logger: logger)
        invalidations = try Invalidations(maps: peers.maps, users: resultUsers, seed: settings.process.randomSeed) {
            [digests = peers.digests] in
            await InvalidationSweeper.sweep($0, in: stores.records, digests: digests, logger: logger)
        }
        records = RecordIndex(
            store: stores.records, snapshots: stores.snapshots, digests: peers.digests, invalidations: invalidations,
            bucket: bucket, dialer: base.cluster, rootMembers: base.rootMembers, counters: base.counters,
            logger: logger)
        disk = GarbageCollector(
            settings.disk, at: stores.root, logger: logger, meters: base.counters.meters, scopes: base.live.scopes,
            layerBytes: { stores.snapshots.totals.bytes }, disk: { FileSystem.space(at: stores.root) },
            inodes: { FileSystem.inodes(at: stores.root) })
        integrity = try StoreIntegrity(
            stores: stores, records: records, dialer: base.cluster, jobs: base.jobs, logger: logger)
        leases = LeaseRenewal(dialer: base.cluster, interval: settings.process.leaseRenewalInterval, logger: logger)
        blobIndex = try LayerBlobIndex(directory: stores.root + "/layer-blobs")
        blobFetcher = BlobFetcher(
            content: stores.blobs, proofs: blobIndex.proofs, dialer: base.cluster, counters: base.counters,
            bucket: bucket, logger: logger)
        fetcher = LayerFetcher(
            snapshots: stores.snapshots, blobs: blobFetcher, dialer: base.cluster, counters: base.counters,
            leases: leases, integrity: integrity, disk: disk, logger: logger)
    }
}
