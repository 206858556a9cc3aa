package import CacheMap
package import CacheRecords
package import Cluster
package import ClusterModel
internal import Foundation
package import Gossip
package import Logging
internal import OCI
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Persists this node's `InvalidationTable` and synchronizes it with the other nodes.
///
/// New invalidations are broadcast to all live peers. A peer that missed some receives them by anti-entropy: as soon as
/// it is reachable again, and periodically. A cluster that has never invalidated a key sends nothing.
package actor Invalidations: InvalidationProvider {
    private static let retryDelay = Duration.seconds(1)
    /// Covers an executor that refreshed a step after its coordinator died.
    private static let antiEntropyInterval = Duration.seconds(30)
    /// The delay between sweeps, each of which reads all records.
    ///
    /// Lookups do not depend on sweeps.
    private static let sweepDelay = Duration.seconds(5)
    /// About 55 KB, and at most 900 KB with the longest scopes.
    private static let entriesPerMessage = 1_024

    private typealias Request = Peerbuild_Peer_V1_InvalidationRequest
    private typealias Response = Peerbuild_Peer_V1_InvalidationResponse

    private let state: Mutex<InvalidationTable>
    private let store: RecordStore
    private let digests: CacheMapShell
    private let dialer: any PeerDialer
    private let jobs: TaskRegistry
    private let logger: Logger
    private var listener: @Sendable ([Invalidation]) async -> Void = { _ in }
    /// The next broadcast, and the one in progress.
    private var queued: (entries: [Invalidation], done: Promise<Void>)?
    private var sending: Promise<Void>?
    /// Peers with an anti-entropy job, and whether another exchange was requested since its last one began.
    private var repairs: [PeerID: Bool] = [:]
    private let sweeps = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))

    package init(
        store: RecordStore, digests: CacheMapShell, dialer: any PeerDialer, jobs: TaskRegistry, logger: Logger
    ) throws {
        state = Mutex(try store.invalidations())
        self.store = store
        self.digests = digests
        self.dialer = dialer
        self.jobs = jobs
        self.logger = logger
    }

    /// The current table.
    package nonisolated var table: InvalidationTable { state.withLock { $0 } }

    /// Returns a generation above all that this node knows.
    package nonisolated func nextGeneration() -> Int64 {
        table.nextGeneration(now: UnixTime.now(), jitter: .random(in: 0...(.max)))
    }

    /// Starts sweeps and anti-entropy; `listener` receives all new invalidations.
    package func start(_ listener: @escaping @Sendable ([Invalidation]) async -> Void) {
        self.listener = listener
        if !table.isEmpty { sweeps.continuation.yield() }
        jobs.start { [requests = sweeps.stream] in
            for await _ in requests {
                await self.sweep()
                try? await Task.sleep(for: Self.sweepDelay)
            }
        }
        jobs.start { [dialer] in
            while (try? await Task.sleep(for: Self.antiEntropyInterval)) != nil {
                if let peer = dialer.livePeers.randomElement() { await self.repair(peer.id) }
            }
        }
    }

    /// Applies invalidations to this node only.
    package func apply(_ entries: [Invalidation]) async {
        let new = state.withLock { $0.merge(entries) }
        guard !new.isEmpty else { return }
        await listener(new)
        do {
            try await BlockingThread.runPooled { [store] in try store.store(new) }
        } catch {
            // They apply until a restart, after which the peers send them again.
            logger.error("cannot store cache invalidations", metadata: ["error": "\(error)"])
        }
        sweeps.continuation.yield()
    }

    // MARK: Broadcast

    /// Applies invalidations to this node and starts their broadcast; `flush` waits for it.
    package func publish(_ entries: [Invalidation]) async {
        if queued == nil, sending == nil { jobs.start { await self.broadcast() } }
        queued = ((queued?.entries ?? []) + entries, queued?.done ?? Promise())
        await apply(entries)
    }

    /// Waits until every live peer has acknowledged all that was published, or has timed out: 10 s at most.
    package func flush() async {
        guard let done = queued?.done ?? sending else { return }
        _ = try? await withTimeout(PeerClient.defaultTimeout * 2) { try await done.value }
    }

    private func broadcast() async {
        while let (entries, done) = queued {
            (queued, sending) = (nil, done)
            await withDiscardingTaskGroup { group in
                for peer in dialer.livePeers.map(\.id) {
                    group.addTask {
                        do { try await self.send(entries, to: peer) } catch { await self.repair(peer) }
                    }
                }
            }
            done.fulfil(())
        }
        sending = nil
    }

    private nonisolated func send(_ entries: [Invalidation], to peer: PeerID) async throws {
        for start in stride(from: 0, to: entries.count, by: Self.entriesPerMessage) {
            var request = Request()
            request.entries = entries[start...].prefix(Self.entriesPerMessage).map { entry in
                .with {
                    $0.key = Data(entry.key.digest.bytes)
                    $0.generation = entry.generation
                    $0.scope = entry.scope.path
                    if let holder = entry.holder { $0.holder = holder.rawValue }
                }
            }
            let _: Response = try await dialer.call(.invalidations, at: peer, request)
        }
    }

    /// Applies a peer's invalidations, and responds with the buckets in which its table differs from this node's.
    package func serve(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Request.self)
        await apply(
            try request.entries.map {
                Invalidation(
                    key: CacheKey(try PeerMessage.digest($0.key)), generation: $0.generation,
                    holder: $0.hasHolder ? PeerID(rawValue: $0.holder) : nil, scope: try PeerMessage.scope($0.scope))
            })
        var response = Response()
        response.buckets = table.buckets(differingFrom: request.checksums).map { UInt32($0) }
        try await stream.send(response)
        await stream.finish()
    }

    // MARK: Anti-entropy

    /// Sends a member that joins or returns the invalidations that it lacks; it does the same for this node.
    package func memberChanged(_ change: MemberChange) {
        guard [.joined, .restarted, .returned, .refuted].contains(change.kind), change.member.id != dialer.selfID
        else { return }
        repair(change.member.id)
    }

    private func repair(_ peer: PeerID) {
        guard !table.isEmpty, repairs.updateValue(true, forKey: peer) == nil else { return }
        jobs.start { await self.keepRepairing(peer) }
    }

    private func keepRepairing(_ peer: PeerID) async {
        defer { repairs[peer] = nil }
        // All members see the peer return at about the same time: after the first one, the others have nothing to send.
        var delay = Duration.milliseconds(Int.random(in: 0...min(2_000, 10 * dialer.livePeers.count)))
        while repairs[peer] == true, (try? await Task.sleep(for: delay)) != nil, dialer.isLive(peer) {
            repairs[peer] = false
            delay = Self.retryDelay
            do {
                var request = Request()
                request.checksums = table.checksums
                let buckets = try await dialer.call(.invalidations, at: peer, request, returning: Response.self).buckets
                if !buckets.isEmpty { try await send(table.entries(in: Set(buckets.map { Int($0) })), to: peer) }
            } catch {
                repairs[peer] = true
                logger.debug(
                    "cannot send cache invalidations; retrying",
                    metadata: ["node": "\(dialer.name(of: peer))", "error": "\(error)"])
            }
        }
    }

    // MARK: Sweep

    /// Deletes invalid records and withdraws their keys from the cache map, and keeps the table within its capacity.
    private func sweep() async {
        // Every node derives horizons from its own table; anti-entropy settles the differences.
        await apply(table.neededHorizons)
        let table = table
        let superseded = table.superseded
        do {
            let deleted = try await BlockingThread.run { [store] in try store.sweep(table, dropping: superseded) }
            state.withLock { $0.remove(superseded) }
            guard !deleted.isEmpty else { return }
            await digests.remove(deleted)
            // The replacement of a deleted record may have been announced just before.
            let replaced = try deleted.compactMap { key in
                try store.record(for: key).map { MapEntry(key: key, cost: $0.cost, lastUsed: $0.lastUsed) }
            }
            if !replaced.isEmpty { await digests.add(replaced) }
        } catch {
            logger.error("cannot delete invalidated cache records", metadata: ["error": "\(error)"])
        }
    }
}
