package import Cluster
internal import ClusterCache
internal import ClusterModel
internal import ContentStore
internal import Gossip
internal import ImageCatalog
internal import Interfaces
internal import Logging
internal import OCI
internal import SwiftProtobuf
internal import Tasks

extension PeerService {
    /// Asks a node to fetch and pin the blobs of a saved image.
    package static let holdImage = PeerService("holdImage")
}

/// Copies saved images to their holders, and replaces the holders and blobs that are lost.
actor SavedImageHolders {
    /// The most nodes that are asked to hold one image.
    private static let attemptsMax = 4
    /// The silence after which a save prefers another node; it may have waited for the same one as a witness.
    private static let silenceTimeout = Duration.milliseconds(300)
    /// A copy may take this long, plus the time for its bytes at `bytesPerSecondMin`.
    private static let copyTimeoutMin = Duration.seconds(60)
    private static let bytesPerSecondMin: Int64 = 2_000_000

    private let store: SavedImageStore
    private let cluster: any ClusterMembership
    private let blobs: ContentStore
    private let fetcher: LayerFetcher
    private let disk: GarbageCollector
    /// The most bytes that this node holds; the default quota also counts the other members' disks.
    private let bytesMax: @Sendable () -> Int64
    private let repairDelay: Duration
    private let logger: Logger
    /// When each holder that is not in service was first seen so.
    private var absentSince: [PeerID: ContinuousClock.Instant] = [:]
    /// The number of images that the last pass could not repair; only a change is logged.
    private var unrepaired = 0

    init(
        store: SavedImageStore, cluster: any ClusterMembership, blobs: ContentStore, fetcher: LayerFetcher,
        disk: GarbageCollector, bytesMax: @escaping @Sendable () -> Int64, repairDelay: Duration, logger: Logger
    ) {
        self.store = store
        self.cluster = cluster
        self.blobs = blobs
        self.fetcher = fetcher
        self.disk = disk
        self.bytesMax = bytesMax
        self.repairDelay = repairDelay
        self.logger = logger
    }

    /// The current members, none of which counts as lost.
    nonisolated var view: HolderRepair {
        let (own, peers) = (cluster.selfID, cluster.livePeers)
        return HolderRepair(
            own: own, live: [own] + peers.map(\.id),
            inService: (cluster.isDraining ? [] : [own]) + peers.filter { !$0.load.isDraining }.map(\.id))
    }

    /// Asks the best of `nodes` to hold an image until `count` do; returns those, and the last failure.
    ///
    /// If a build `isWaiting`, the nodes that are silent come last.
    nonisolated func place(
        _ image: SavedImage, at nodes: [PeerID], count: Int = SavedImageTable.copies, isWaiting: Bool = false
    ) async throws(CancellationError) -> (holders: [PeerID], failure: String?) {
        var (holders, failure) = ([PeerID](), String?.none)
        let (key, placement) = (Digest.of(image.repository.utf8), cluster.replicaPlacement(among: nodes))
        let affinity = store.table.affinity(to: image, at: UnixTime.seconds)
        var (asked, silent) = (Set<PeerID>(), Set<PeerID>())
        while holders.count < count, asked.count < Self.attemptsMax {
            // After a failure, any zone will do: the attempts must not all go to one that is unreachable.
            let targets = placement.targets(for: key, apartFrom: failure == nil ? holders : []) { affinity[$0] ?? 0 }
            let unasked = targets.filter { !asked.contains($0) }
            let responsive = unasked.filter { !silent.contains($0) }
            guard let node = responsive.first ?? unasked.first else { break }
            do {
                if isWaiting, responsive.count > 1, node != cluster.selfID, silent.count < Self.attemptsMax {
                    try await cluster.whileResponsive(node, timeout: Self.silenceTimeout) {
                        try await self.hold(image, at: node)
                    }
                } else {
                    try await hold(image, at: node)
                }
                holders.append(node)
            } catch PeerCallError.silent {
                silent.insert(node)
                continue
            } catch {
                guard !Task.isCancelled else { throw CancellationError() }
                failure = "node \(cluster.name(of: node)): \(error)"
            }
            asked.insert(node)
        }
        return (holders, failure)
    }

    private nonisolated func hold(_ image: SavedImage, at node: PeerID) async throws {
        guard node != cluster.selfID else { return try await hold(image) }
        let reply: Google_Protobuf_StringValue = try await cluster.call(
            .holdImage, at: node, PeerMessage.savedImage(image),
            timeout: Self.copyTimeoutMin + .seconds(image.bytes / Self.bytesPerSecondMin))
        guard reply.value.isEmpty else { throw BuildError(reply.value) }
    }

    /// Pins an image's blobs at this node, and fetches those that it lacks.
    nonisolated func hold(_ image: SavedImage) async throws {
        try await fetcher.charging(image.scope) { try await fetchAndReserve(image) }
    }

    private nonisolated func fetchAndReserve(_ image: SavedImage) async throws {
        let missing = image.blobs.filter { !blobs.contains($0.digest) }
        let bytes = missing.reduce(0) { $0 + $1.size }
        guard
            missing.isEmpty
                || store.table.bytes(with: image, heldBy: cluster.selfID, at: UnixTime.seconds) <= bytesMax()
        else { throw BuildError("its disk is too small for more saved images; set --saved-image-quota to allow them") }
        if !missing.isEmpty, await !disk.reclaimSpace(forReplicaOf: bytes) {
            throw BuildError("its disk is full, or --cache-max is too low")
        }
        for blob in missing {
            guard try await fetcher.blobs.fetchFromPeers(blob, holders: image.holders) else {
                throw BuildError("no reachable node has blob \(blob.digest)")
            }
        }
        store.reserve(image)
    }

    /// Fetches the blobs that this node has lost, as to corruption, and replaces the holders that are lost.
    func repair() async {
        let entries = store.table.entries.filter { $0.isLive(at: UnixTime.seconds) }
        var view = view
        let absent = Set(entries.flatMap(\.image.holders)).subtracting(view.inService)
        absentSince = Dictionary(uniqueKeysWithValues: absent.map { ($0, absentSince[$0] ?? .now) })
        view.lost = Set(absentSince.filter { $0.value + repairDelay <= .now }.keys)
        var isStored: [Digest: Bool] = [:]
        var (failures, lastFailure, hasCaughtUp) = (0, "", false)
        for entry in entries where !Task.isCancelled {
            let image = entry.image
            let (isHolder, isDue) = (image.holders.contains(view.own), view.isDue(image.holders))
            guard isHolder || isDue, store.table[entry.key] == entry else { continue }
            // Its holders may be alive in another cluster on the same bucket.
            guard isHolder || fetcher.bucket?.mayContain(image.bucketKey) != true else { continue }
            for blob in image.blobs where isStored[blob.digest] == nil {
                isStored[blob.digest] = blobs.facts(of: blob.digest) != nil
            }
            let isComplete = image.blobs.allSatisfy { isStored[$0.digest] == true }
            do {
                guard isHolder ? isDue || !isComplete : isComplete else { continue }
                // The image may have been removed or repaired, of which only the witnesses and its holders were told.
                if !hasCaughtUp { _ = await store.currentTable() }
                hasCaughtUp = true
                guard store.table[entry.key] == entry else { continue }
                if !isComplete { try await hold(image) }
                if isDue { try await move(entry, to: view.inService) }
            } catch {
                failures += 1
                lastFailure = "\(image.repository)@\(image.root.digest): \(error)"
            }
        }
        defer { unrepaired = failures }
        guard failures > 0, failures != unrepaired, !Task.isCancelled else { return }
        logger.warning("cannot repair saved images", metadata: ["images": "\(failures)", "last": "\(lastFailure)"])
    }

    /// Makes sure that a node in service holds each of this node's images; returns the last failure.
    nonisolated func handOver() async -> String? {
        var failure: String?
        guard store.table.entries.contains(where: { $0.image.holders.contains(cluster.selfID) }) else { return nil }
        for entry in await store.currentTable().entries where entry.image.holders.contains(cluster.selfID) {
            guard entry.isLive(at: UnixTime.seconds), !Task.isCancelled else { continue }
            do { try await move(entry, to: view.inService, count: 1) } catch { failure = "\(error)" }
        }
        return failure
    }

    private nonisolated func move(
        _ entry: SavedImageEntry, to nodes: [PeerID], count: Int = SavedImageTable.copies
    ) async throws {
        let (confirmed, failure) = try await place(entry.image, at: nodes, count: count)
        let changed = await store.index.update { table in
            guard let current = table[entry.key], current.stamp == entry.stamp, !current.isRemoved else { return [] }
            let holders = HolderRepair.holders(confirmed: confirmed, former: current.image.holders)
            return holders == current.image.holders ? [] : [current.held(by: holders)]
        }
        if !changed.isEmpty { try await store.index.publish(changed, alsoAt: confirmed) }
        if confirmed.count < count, let failure { throw BuildError(failure) }
    }
}
