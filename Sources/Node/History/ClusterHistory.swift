package import Cluster
internal import ClusterModel
internal import ContentStore
internal import Gossip
package import Interfaces
package import Logging
package import OCI
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// The history of all builds of the cluster, as this node shows it to clients.
///
/// Each node keeps the records of the builds that it led, and gives each to one other node, so that the death of a node loses
/// none. When a node has gone for good, whoever is left with the only copy gives it to another one. Every node shows what all
/// live nodes have.
package final class ClusterHistory: BuildHistory {
    /// Gives the bytes of a manifest or configuration that the cluster has.
    package typealias DocumentReader = @Sendable (Descriptor) async throws -> [UInt8]

    /// Waits before the attempts to give a new record's copy away; after the last one `run` does it.
    static let replicationBackoff: [Duration] = [.zero, .seconds(2), .seconds(20)]
    /// How long the end of a build waits for the copy of its record, if it does.
    static let replicationWaitTimeout = Duration.seconds(2)
    /// Between two looks at whether nodes have gone, and records become too old.
    static let maintenanceInterval = Duration.seconds(30)
    /// Records in a row that nobody takes, after which a look for missing copies ends until the next turn.
    private static let refusalsMax = 10
    /// Blobs of other nodes whose holder is remembered between two parts of a read.
    private static let holdersMax = 256

    let store: HistoryStore
    let peers: HistoryClient
    let own: LocalCoordinator
    private let list: ClusterSummaries
    private let replicaChecks = Mutex(ReplicaCheckSchedule())
    private let readDocument: DocumentReader
    private let jobs: TaskRegistry
    private let logger: Logger
    private let holders = Mutex<[Digest: (size: Int64, holder: PeerID)]>([:])

    /// `readDocument` gets the manifests of exported images, wherever in the cluster they were made.
    package init(
        store: HistoryStore, own: LocalCoordinator, dialer: any PeerDialer, jobs: TaskRegistry, logger: Logger,
        readDocument: @escaping DocumentReader
    ) {
        self.store = store
        self.own = own
        peers = HistoryClient(dialer: dialer, logger: logger)
        list = ClusterSummaries(store: store, peers: peers)
        self.readDocument = readDocument
        self.jobs = jobs
        self.logger = logger
    }

    /// Answers other nodes.
    package var server: HistoryServer { HistoryServer(store: store, own: own) }

    // MARK: Builds of this node

    package func begin(_ entry: HistoryEntry) { store.begin(entry) }

    package func newBlob() throws -> any HistoryBlobWriter { HistoryBlobIngest(writer: try store.blobs.ingest()) }

    package func keepImage(_ root: Descriptor) async throws -> [HistoryBlob] {
        var kept: [HistoryBlob] = []
        for try await (document, bytes) in ImageDocuments(of: root, readDocument) {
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

    /// Gives a record to one other node: the same for a reference as long as it lives.
    ///
    /// - Returns: whether that needs no further attempt.
    private func replicate(_ reference: String) async -> Bool {
        // It may have been deleted or pinned meanwhile.
        guard let entry = store.entry(of: reference), !entry.isDeleted, entry.completed != nil else { return true }
        let key = Digest.of(reference.utf8)
        let candidates = peers.dialer.livePeers.map(\.id).sorted {
            RendezvousHash.weight(of: $0, for: key) > RendezvousHash.weight(of: $1, for: key)
        }
        for peer in candidates.prefix(Self.candidatesMax) {
            do {
                try await peers.replicate(entry, from: store.blobs, to: peer)
                return true
            } catch {
                logger.debug(
                    "cannot replicate a build record",
                    metadata: ["node": "\(peers.dialer.name(of: peer))", "error": "\(error)"])
            }
        }
        return false
    }

    /// Nodes that are offered a copy in one attempt.
    private static let candidatesMax = 3

    // MARK: Care

    /// Keeps a second copy of each record as nodes come and go, and drops what gets too old, until it is cancelled.
    package func run() async {
        while (try? await Task.sleep(for: Self.maintenanceInterval)) != nil {
            store.expire()
            let live = Set(peers.dialer.livePeers.map(\.id))
            guard replicaChecks.withLock({ $0.isDue(live) }) else { continue }
            if await repairReplicas() { replicaChecks.withLock { $0.done(live) } }
        }
    }

    /// Takes note of deletions and pins that this node has missed, and gives away records that no other live node has.
    ///
    /// - Returns: whether each of them has a copy now.
    package func repairReplicas() async -> Bool {
        let check = ReplicaCheck(own: store.outlines(), others: await list.ofPeers())
        for entry in await entries(of: check.outdated) {
            // A later build of that name stays where its blobs are.
            _ = try? store.store(entry)
        }
        var (refusals, isComplete) = (0, true)
        for reference in check.unreplicated {
            guard refusals < Self.refusalsMax, !Task.isCancelled else { return false }
            let isReplicated = await replicate(reference)
            refusals = isReplicated ? 0 : refusals + 1
            isComplete = isComplete && isReplicated
        }
        return isComplete
    }

    // MARK: All builds

    package func outlines(noOlderThan age: Duration) async -> [HistoryEntry] { await list.merged(noOlderThan: age) }

    package func entries(of references: [String]) async -> [HistoryEntry] {
        var entries: [HistoryEntry] = []
        for start in stride(from: 0, to: references.count, by: HistoryClient.referencesMax) {
            let some = Array(references[start..<min(references.count, start + HistoryClient.referencesMax)])
            entries += HistoryMerge.merged(await peers.entries(of: some).map(\.answer) + [some.compactMap(store.entry(of:))])
        }
        return entries
    }

    package func changes() -> AsyncStream<Void> { store.changes() }

    package func pin(_ reference: String, _ isPinned: Bool) async throws -> Bool {
        let isKnownHere = try store.pin(reference, isPinned)
        return await peers.change(isPinned ? .pin(reference) : .unpin(reference)) || isKnownHere
    }

    package func delete(_ reference: String) async throws -> Bool {
        let now = UnixTime.now()
        let isKnownHere = try store.delete(reference, at: now)
        return await peers.change(.delete(.with { ($0.reference, $0.time) = (reference, now) })) || isKnownHere
    }

    // MARK: Blobs

    package func size(of blob: Digest) async throws -> Int64? {
        if try await store.blobs.hasIntact(blob) { return try store.blobs.size(of: blob) }
        guard let found = await peers.find(blob) else { return nil }
        holders.withLock { holders in
            if holders.count >= Self.holdersMax { holders.removeAll() }
            holders[blob] = found
        }
        return found.size
    }

    package func read(_ blob: Digest, from offset: Int64, count: Int) async throws -> [UInt8] {
        if offset == 0 ? try await store.blobs.hasIntact(blob) : store.blobs.contains(blob) {
            return try store.blobs.reader(of: blob).bytes(at: offset, count: count)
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

/// A blob on its way into the store of the history.
private struct HistoryBlobIngest: HistoryBlobWriter {
    let writer: BlobWriter

    func write(_ bytes: [UInt8]) throws { try writer.write(bytes) }

    func commit() throws -> HistoryBlob {
        let size = writer.written
        return HistoryBlob(digest: try writer.commit(), size: size)
    }
}

/// The history knows where builds run: only its home has the entry of a build that has not ended.
extension ClusterHistory: ClusterBuilds {
    package func include(_ builds: any RunningBuilds, at addresses: [String]) {
        own.builds.fulfil(builds)
        own.addresses.fulfil(addresses)
    }

    package func stopOrphans(of reference: String) async -> Bool {
        let wereHere = own.stopOrphans(reference)
        return await peers.change(.stopOrphans(reference)) || wereHere
    }

    package func otherCoordinators() async -> [(id: String, address: String)] {
        own.hasClusterKey ? await peers.clientAddresses() : []
    }

    package func follow(_ reference: String, created: Int64, _ write: @escaping LogWriter) async throws {
        guard store.entry(of: reference)?.created == created, let builds = try own.builds.outcome?.get() else {
            return try await peers.follow(reference, created: created, write)
        }
        try await builds.follow(reference, created: created, write)
    }

    package func cancel(_ reference: String) async {
        try? await own.builds.outcome?.get().cancel(reference)
        _ = await peers.change(.cancel(reference))
    }
}

/// This node's part in the running builds of the cluster.
package struct LocalCoordinator: Sendable {
    /// The builds that it leads; pending until its client API is there.
    let builds = Promise<any RunningBuilds>()
    /// Where that API listens.
    let addresses = Promise<[String]>()
    let hasClusterKey: Bool
    let stopOrphans: @Sendable (_ reference: String) -> Bool

    /// `namesNodes`: clients may be sent to other members, and with them their secrets.
    ///
    /// `stopOrphans` stops the steps here that go on for a build without a home, and tells whether there were any.
    package init(hasClusterKey: Bool, stopOrphans: @escaping @Sendable (_ reference: String) -> Bool) {
        self.hasClusterKey = hasClusterKey
        self.stopOrphans = stopOrphans
    }
}
