package import Cluster
package import ClusterCache
package import ClusterModel
internal import ContentStore
package import Interfaces
package import Logging
package import OCI
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// The build history of the whole cluster, as this node serves it to clients.
///
/// Each node stores the records of the builds that it coordinated and replicates each to one other node, so one node's
/// failure loses none. Each of the two remembers the other, and replicates the record again if that node is gone. Every
/// node lists the records of all live nodes, and those in the cache bucket.
package final class ClusterHistory: BuildHistory, NodeComponent {
    /// Reads a manifest or configuration from any node of the cluster.
    package typealias DocumentReader = @Sendable (Descriptor, _ holders: [PeerID]) async throws -> [UInt8]

    /// The delays before the attempts to replicate a new record; after the last one, `run` takes over.
    static let replicationBackoff: [Duration] = [.zero, .seconds(2), .seconds(20)]
    /// The time for which `finishReplicated` waits for the replica.
    static let replicationWaitTimeout = Duration.seconds(2)
    /// The interval for checking replicas and expiring records.
    static let maintenanceInterval = Duration.seconds(30)
    /// The number of intervals, a day, after which all replicas are checked for missed deletions and evictions.
    private static let fullCheckIntervals = 2_880
    /// The number of intervals, an hour, after which the deletions in the cache bucket are applied again.
    private static let archiveCheckIntervals = 120
    /// After this many consecutive failed replications, a repair stops until the next interval.
    private static let refusalsMax = 10
    /// The maximum number of remote blobs whose holder is cached between reads.
    private static let holdersMax = 256

    let store: HistoryStore
    let peers: HistoryClient
    let own: LocalCoordinator
    /// Nil without a cache bucket.
    package let archive: BucketHistory?
    package let summaries: SummaryReplication
    private let server: HistoryServer
    private let list: ClusterSummaries
    private let replicaChecks = Mutex(ReplicaCheckSchedule())
    private let readDocument: DocumentReader
    private let jobs: TaskRegistry
    private let logger: Logger
    private let holders = Mutex(BoundedCache<Digest, (size: Int64, holder: PeerID)>(capacity: holdersMax))

    /// `readDocument` reads the manifests of exported images from whichever node built them.
    package init(
        store: HistoryStore, own: LocalCoordinator, dialer: any PeerDialer, jobs: TaskRegistry, logger: Logger,
        bucket: (any CacheBucket)? = nil, summaryFolder: (any BucketFolder)? = nil,
        readDocument: @escaping DocumentReader
    ) {
        archive = bucket.map { BucketHistory($0, store: store) }
        self.store = store
        self.own = own
        peers = HistoryClient(dialer: dialer)
        summaries = SummaryReplication(of: store, dialer: dialer, bucket: summaryFolder, logger: logger)
        server = HistoryServer(store: store, own: own)
        list = ClusterSummaries(store: store, peers: peers, jobs: jobs)
        self.readDocument = readDocument
        self.jobs = jobs
        self.logger = logger
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.history) { [server] in try await server.serve($0, from: $1) }
        services.register(.buildReport) { [server] stream, _ in try await server.sendReport(on: stream) }
    }

    // MARK: Builds of this node

    package func begin(_ entry: HistoryEntry) { store.begin(entry) }

    package func reserve(_ reference: String, for scope: CacheScope) async -> CacheScope? {
        var build = HistoryEntry(reference: reference, created: UnixTime.now())
        build.scope = scope
        if let begun = store.entry(of: reference), begun.isRunning, begun.scope == scope { build = begun.outline }
        let holders = placement.likelyHolders(of: Digest.of(reference.utf8))
        let others = holders.filter { $0 != peers.dialer.selfID }
        var known = others == holders ? [store.entry(of: reference)].compactMap(\.self) : server.reserve(build)
        var answers = await peers.reserve(build, at: others)
        // The silent node may have the only replica, but the build's coordinator has the record too.
        if answers.count < others.count, !scope.isRoot, !Task.isCancelled {
            answers += await peers.reserve(build, at: peers.dialer.livePeerIDs.filter { !others.contains($0) })
        }
        known += answers.joined()
        if known.contains(where: \.scope.isRoot) { return .root }
        return known.min { ($0.created, $0.scope) < ($1.created, $1.scope) }?.scope
    }

    /// The placement of records among this node and its peers, which is the same at all of them.
    private var placement: ReplicaPlacement {
        let dialer = peers.dialer
        return dialer.replicaPlacement(among: dialer.peersPreferringService + [dialer.selfID])
    }

    package func newBlob() throws -> any HistoryBlobWriter { HistoryBlobIngest(writer: try store.blobs.ingest()) }

    package func keepImage(_ root: Descriptor, holders: [PeerID]) async throws -> [HistoryBlob] {
        var kept: [HistoryBlob] = []
        let read = { [readDocument] (document: Descriptor) in try await readDocument(document, holders) }
        try await ImageDocuments.walk(from: root, read: read) { document, bytes in
            try store.blobs.put(bytes, expected: document.digest)
            kept.append(HistoryBlob(digest: document.digest, size: Int64(bytes.count)))
        }
        return kept
    }

    package func finish(_ entry: HistoryEntry) async throws {
        guard try store.store(entry) else { return }
        jobs.start { [self] in
            try? await BlockingThread.runPooled { [store] in store.secure(entry) }
            await replicateWithRetries(entry)
        }
    }

    package func finishReplicated(_ entry: HistoryEntry) async throws {
        guard try store.store(entry) else { return }
        let tried = Promise<Void>()
        jobs.start { [self] in
            let isReplicated = await replicate(entry.reference)
            tried.fulfil(())
            try? await BlockingThread.runPooled { [store] in store.secure(entry) }
            if !isReplicated { await replicateWithRetries(entry) }
        }
        _ = try? await withTimeout(Self.replicationWaitTimeout) { try await tried.value }
    }

    private func replicateWithRetries(_ entry: HistoryEntry) async {
        for delay in Self.replicationBackoff {
            guard (try? await Task.sleep(for: delay)) != nil else { return }
            if await replicate(entry.reference) { return }
        }
        replicaChecks.withLock { $0.missed() }
    }

    /// Replicates a record to one other node.
    ///
    /// - Returns: whether no further attempt is needed.
    private func replicate(_ reference: String) async -> Bool {
        // It may have been deleted or pinned meanwhile.
        guard let entry = store.entry(of: reference), !entry.isDeleted, entry.completed != nil else { return true }
        let (key, dialer) = (Digest.of(reference.utf8), peers.dialer)
        server.replicaNodes.withLock { $0[reference] = nil }
        for peer in placement.targets(for: key, apartFrom: [dialer.selfID], limit: Self.candidatesMax) {
            do {
                try await dialer.whileResponsive(peer) { [peers, store] in
                    try await peers.replicate(entry, from: store.blobs, to: peer)
                }
                server.replicaNodes.withLock { $0[reference] = peer }
                return true
            } catch {
                logger.debug(
                    "cannot replicate a build record",
                    metadata: ["node": "\(peers.dialer.name(of: peer))", "error": "\(error)"])
            }
        }
        return false
    }

    /// The number of nodes that one replication attempt tries in other zones, and again in this one.
    private static let candidatesMax = 3

    // MARK: Maintenance

    /// Maintains a second replica of each record and expires old records, until the task is cancelled.
    package func run() async {
        for interval in 1... {
            guard (try? await Task.sleep(for: Self.maintenanceInterval)) != nil else { return }
            store.expire()
            if interval % Self.archiveCheckIntervals == 1 { await applyStoredDeletions() }
            server.reservations.withLock { $0.expire(at: SystemClock().elapsed) }
            let stored = Set(store.outlines().map(\.reference))
            server.replicaNodes.withLock { $0 = $0.filter { stored.contains($0.key) } }
            if interval.isMultiple(of: Self.fullCheckIntervals) { forgetReplicas { _ in true } }
            let live = Set(peers.dialer.peersPreferringService)
            guard replicaChecks.withLock({ $0.isDue(live) }) else { continue }
            if await repairReplicas() { replicaChecks.withLock { $0.done(live) } }
        }
    }

    private func applyStoredDeletions() async {
        for entry in await archive?.outlines(isCurrent: false) ?? []
        where entry.isDeleted && store.entry(of: entry.reference)?.isDeleted == false {
            _ = try? store.store(entry)
        }
    }

    /// Forgets the replicas at that node, which may return without them.
    package func nodeLost(_ peer: PeerID, hasLeft: Bool) async { forgetReplicas { $0 == peer } }

    private func forgetReplicas(at isAffected: (PeerID) -> Bool) {
        server.replicaNodes.withLock { $0 = $0.filter { !isAffected($0.value) } }
        replicaChecks.withLock { $0.missed() }
    }

    /// Checks the records that have no known replica on a live node, or none where `reserve` would look for it.
    ///
    /// It applies the deletions and pins that this node missed, and replicates the records that their node lacks. A
    /// change of one member so causes calls only for the records that this member had or should have.
    ///
    /// - Returns: whether all of them have a replica now.
    package func repairReplicas() async -> Bool {
        let (dialer, placement) = (peers.dialer, placement)
        let replicaNodes = server.replicaNodes.withLock { $0 }
        var due: [PeerID: [HistoryEntry]] = [:]
        for entry in store.outlines() where entry.completed != nil && !entry.isDeleted {
            let key = Digest.of(entry.reference.utf8)
            if let node = replicaNodes[entry.reference], dialer.isLive(node),
                placement.likelyHolders(of: key).contains(where: [node, dialer.selfID].contains)
            {
                continue
            }
            guard let target = placement.targets(for: key, apartFrom: [dialer.selfID]).first else { return false }
            due[target, default: []].append(entry)
        }
        var (refusals, isComplete) = (0, true)
        for (target, entries) in due {
            for start in stride(from: 0, to: entries.count, by: HistoryClient.referencesMax) {
                let some = Array(entries[start...].prefix(HistoryClient.referencesMax))
                for reference in await unreplicated(some, at: target) {
                    guard refusals < Self.refusalsMax, !Task.isCancelled else { return false }
                    let isReplicated = await replicate(reference)
                    refusals = isReplicated ? 0 : refusals + 1
                    isComplete = isComplete && isReplicated
                }
            }
        }
        return isComplete
    }

    /// Compares records with those of a peer, applies its newer versions, and returns the references that it lacks.
    private func unreplicated(_ entries: [HistoryEntry], at peer: PeerID) async -> [String] {
        let others = await peers.entries(of: entries.map(\.reference), at: [peer]).map(\.answer)
        let check = ReplicaCheck(own: entries, others: others)
        for entry in others.joined() where check.outdated.contains(entry.reference) {
            // This fails for a newer build with the same reference, which stays where its blobs are.
            _ = try? store.store(entry)
        }
        server.replicaNodes.withLock { nodes in
            for reference in entries.map(\.reference) {
                nodes[reference] = check.unreplicated.contains(reference) ? nil : peer
            }
        }
        return check.unreplicated
    }

    // MARK: All builds

    package func outlines(noOlderThan age: Duration) async -> [HistoryEntry] {
        guard let archive else { return await list.merged(noOlderThan: age) }
        async let stored = archive.outlines(isCurrent: age == .zero)
        return await HistoryMerge.merged([list.merged(noOlderThan: age), stored])
    }

    package var stateUsage: [StateLimit: Int] { [.buildRecords: store.outlines().count] }

    package func entries(of references: [String]) async -> [HistoryEntry] {
        var entries: [HistoryEntry] = []
        for start in stride(from: 0, to: references.count, by: HistoryClient.referencesMax) {
            let some = Array(references[start...].prefix(HistoryClient.referencesMax))
            entries += HistoryMerge.merged(
                await peers.entries(of: some).map(\.answer) + [some.compactMap(store.entry(of:))])
        }
        guard let archive else { return entries }
        // Only the bucket knows what was deleted while a record's nodes were down.
        let (stored, known) = (await archive.entries(of: references), Set(entries.map(\.reference)))
        return HistoryMerge.merged([entries, stored.filter { $0.isDeleted || !known.contains($0.reference) }])
    }

    package func changes() -> AsyncStream<Void> { store.changes() }

    package func pin(_ reference: String, _ isPinned: Bool) async throws -> Bool {
        let isKnownHere = try store.pin(reference, isPinned)
        return await peers.change(isPinned ? .pin(reference) : .unpin(reference)) || isKnownHere
    }

    package func delete(_ reference: String, in scope: CacheScope = .root) async throws -> Bool {
        let stored = await archive?.entries(of: [reference]).first.flatMap { scope.contains($0.scope) ? $0 : nil }
        // A node that cannot read its summaries still deletes the record, and the summary follows.
        let summary: SummarizedBuild? =
            try? await summaries.using { try $0.builds(.reference(reference), for: BuildViewer(scope)) }.first
        let now = max(UnixTime.now(), (stored?.created ?? 0) &+ 1, (summary?.entry.created ?? 0) &+ 1)
        let isKnownHere = try store.delete(reference, in: scope, at: now) || stored != nil || summary != nil
        let build = HistoryRequest.Build.with {
            $0.reference = reference
            $0.time = now
        }
        return await peers.change(.delete(build), in: scope) || isKnownHere
    }

    // MARK: Blobs

    package func size(of blob: Digest) async throws -> Int64? {
        if try await store.blobs.hasIntact(blob) { return try store.blobs.size(of: blob) }
        if let bytes = await archive?.contents(of: blob) { return Int64(bytes.count) }
        guard let found = await peers.find(blob) else { return nil }
        holders.withLock { $0[blob] = found }
        return found.size
    }

    package func read(_ blob: Digest, from offset: Int64, count: Int) async throws -> [UInt8] {
        if offset == 0 ? try await store.blobs.hasIntact(blob) : store.blobs.contains(blob) {
            return try store.blobs.reader(of: blob).bytes(at: offset, count: count)
        }
        if let bytes = await archive?.contents(of: blob) {
            return Array(bytes.dropFirst(Int(clamping: max(0, offset))).prefix(count))
        }
        if let known = holders.withLock({ $0[blob] }),
            let bytes = try? await peers.read(blob, from: offset, count: count, at: known.holder)
        {
            return bytes
        }
        guard let found = await peers.find(blob) else { throw ContentStoreError.notFound(blob) }
        holders.withLock { $0[blob] = found }
        return try await peers.read(blob, from: offset, count: count, at: found.holder)
    }
}

/// Writes a blob into the history store.
private struct HistoryBlobIngest: HistoryBlobWriter {
    let writer: BlobWriter

    func write(_ bytes: [UInt8]) throws { try writer.write(bytes) }

    func commit() throws -> HistoryBlob {
        let size = writer.written
        return HistoryBlob(digest: try writer.commit(), size: size)
    }
}

/// Locates running builds: only a build's coordinator has its unfinished entry.
extension ClusterHistory: ClusterBuilds {
    package func announce(clientAddresses: [String]) { own.addresses.fulfil(clientAddresses) }

    package func otherCoordinators() async -> [(id: String, address: String)] {
        await peers.clientAddresses()
    }

    package func follow(_ reference: String, created: Int64, _ write: @escaping LogWriter) async throws {
        guard store.entry(of: reference)?.created == created, let builds = own.builds else {
            return try await peers.follow(reference, created: created, write)
        }
        try await builds.follow(reference, created: created, write)
    }

    package func report(of reference: String, created: Int64) async -> [UInt8]? {
        if let report = await own.builds?.report(of: reference, created: created) { return report }
        return await peers.report(of: reference, created: created)
    }

    package func cancel(_ reference: String, in scope: CacheScope, reason: String) async -> Bool {
        let ranHere = await own.builds?.cancel(reference, in: scope, reason: reason) == true
        return await peers.change(.cancel(reference), in: scope, reason: reason) || ranHere
    }
}

/// The history's access to the builds that this node coordinates.
package struct LocalCoordinator: Sendable {
    /// Nil at a node without a client API.
    let builds: (any RunningBuilds)?
    /// The addresses of the client API, which are known once it listens.
    let addresses = Promise<[String]>()

    package init(builds: (any RunningBuilds)?) {
        self.builds = builds
    }
}
