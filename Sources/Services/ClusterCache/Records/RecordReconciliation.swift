internal import CacheMap
package import CacheRecords
package import Cluster
internal import ClusterModel
package import Gossip
package import Logging
internal import Solver
internal import SwiftProtobuf
internal import Tasks

extension PeerService {
    /// Asks a node to reconcile the results that both sides produced during a partition.
    package static let reconcile = Self("reunion")
}

/// Converges on one result when nodes have produced different results for a key during a network partition.
///
/// The layers of a replaced record are left to garbage collection, because builds and other records may still use them.
package actor RecordReconciliation: NodeComponent {
    /// The maximum number of keys per request; the response contains their complete records.
    private static let keysPerRequestMax = 64
    /// The maximum number of records compared with one peer, newest first.
    private static let keysMax = 65_536
    private static let retryDelay = Duration.seconds(5)

    private var state: Reconciliation
    private let store: RecordStore
    private let records: RecordIndex
    private let fetcher: LayerFetcher
    private let dialer: any PeerDialer
    private let jobs: TaskRegistry
    private let logger: Logger

    package init(
        store: RecordStore, records: RecordIndex, fetcher: LayerFetcher, dialer: any PeerDialer, jobs: TaskRegistry,
        logger: Logger
    ) {
        state = Reconciliation(started: UnixTime.seconds)
        self.store = store
        self.records = records
        var background = fetcher
        background.priority = .prefetch
        self.fetcher = background
        self.dialer = dialer
        self.jobs = jobs
        self.logger = logger
    }

    package nonisolated func register(in services: inout PeerServiceRegistry) {
        services.register(.reconcile) { try await self.serve($0, from: $1) }
    }

    /// Compares results with a member that returns after being unreachable.
    package func memberChanged(_ change: MemberChange) async {
        let peer = change.member.id
        guard peer != dialer.selfID else { return }
        switch change.kind {
        case .suspected: handle(.suspected(peer, at: UnixTime.seconds))
        case .refuted: handle(.refuted(peer))
        case .died: handle(.died(peer, at: UnixTime.seconds))
        case .joined, .restarted, .returned:
            // The upper half of a boot id is the start time in Unix seconds.
            guard change.member.isUp else { return }
            handle(.up(peer, started: Int64(change.member.bootID >> 32), at: UnixTime.seconds))
        case .updated, .left, .load, .cacheSummary, .condition: break
        }
    }

    private func handle(_ event: Reconciliation.Event) {
        for effect in state.handle(event) {
            switch effect {
            case .compare(let peer, let since, let number):
                jobs.start { await self.compare(with: peer, since: since, number: number) }
            case .scheduleRetry(let peer):
                jobs.start {
                    guard (try? await Task.sleep(for: Self.retryDelay)) != nil else { return }
                    await self.handle(.retryDue(peer))
                }
            }
        }
    }

    /// Handles a request to compare the last given number of seconds, from a peer whose results rank before this
    /// node's.
    private func serve(_ stream: any PeerStream, from peer: PeerID) async throws {
        let seconds = try await stream.receive(Peerbuild_Peer_V1_ReconcileRequest.self).ageSeconds
        try await stream.send(Google_Protobuf_Empty())
        await stream.finish()
        handle(.requested(peer, since: UnixTime.seconds - Int64(seconds)))
    }

    private func requestComparison(_ peer: PeerID, since: Int64) async throws {
        let request = Peerbuild_Peer_V1_ReconcileRequest.with {
            $0.ageSeconds = UInt32(clamping: UnixTime.seconds - since)
        }
        let _: Google_Protobuf_Empty = try await dialer.call(.reconcile, at: peer, request)
    }

    private func compare(with peer: PeerID, since: Int64, number: UInt64) async {
        do {
            var hasBetter = false
            var keys = try store.keys(recordedSince: since, atMost: Self.keysMax)[...]
            while !keys.isEmpty {
                let some = Array(keys.prefix(Self.keysPerRequestMax))
                keys = keys.dropFirst(some.count)
                let answers = try await PeerClient(dialer: dialer).have(some, at: peer)
                for (key, theirs) in zip(some, answers) {
                    if let theirs, try await reconcile(key, theirs, of: peer) { hasBetter = true }
                }
            }
            if hasBetter { try await requestComparison(peer, since: since) }
            handle(.compared(peer, number: number))
        } catch {
            logger.debug(
                "cannot reconcile cache records with a member that was unreachable",
                metadata: ["node": "\(dialer.name(of: peer))", "error": "\(error)"])
            handle(.failed(peer, number: number))
        }
    }

    /// Replaces this node's result with the peer's if that ranks first, after fetching its layers.
    ///
    /// - Returns: whether this node's result ranks before the peer's.
    private func reconcile(_ key: CacheKey, _ theirs: FoundRecord, of peer: PeerID) async throws -> Bool {
        guard !theirs.isKeyOnly, let own = try store.record(for: key), !FoundRecord(own, holders: []).isKeyOnly,
            records.isValid(FoundRecord(own, holders: []), in: own.scope), records.isValid(theirs, in: own.scope)
        else { return false }
        var theirs = theirs
        // The key determines the scope.
        theirs.scope = own.scope
        let ranks = (own: ResultRank(own.outputs), theirs: ResultRank(theirs.result.outputs))
        guard ranks.theirs < ranks.own else { return ranks.own < ranks.theirs }
        let held = LayerPins(fetcher.snapshots)
        defer { held.release() }
        for case let chain? in theirs.result.outputs {
            try await fetcher.hold(chain, from: [.node(peer)], in: held)
        }
        let aliases = try store.aliasesWithReads(of: key)
        try await records.add(theirs, key: key, aliases: [], cost: own.cost, name: own.description)
        for (alias, reads) in aliases { try await records.add(alias: alias, reads: reads, to: key) }
        logger.info(
            "a step ran on two nodes that could not reach each other; keeping the earlier result",
            metadata: ["step": "\(own.description)", "node": "\(dialer.name(of: peer))"])
        return false
    }
}
