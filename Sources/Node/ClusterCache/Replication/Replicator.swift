internal import CacheMap
internal import CacheRecords
package import Cluster
package import ClusterModel
internal import GarbageCollection
internal import Gossip
internal import Interfaces
package import Logging
internal import OCI
internal import Snapshots
internal import SwiftProtobuf
internal import Tasks

/// Sees to it that other nodes keep this node's results, those that were used last first.
///
/// It remembers the answers, and offers a result again only when a keeper has gone or the result was used again. So nodes
/// with full disks do not send each other for ever what they have just collected.
package actor Replicator {
    /// The state of the last pass.
    package struct Tally: Sendable {
        /// Results that have too few copies.
        package var left = 0
        /// Results that have enough of them.
        package var kept = 0
        /// Bytes of layers that have moved, in all passes.
        package var bytes: Int64 = 0
        /// Why a result was not taken, the last time that happened.
        package var obstacle: String?
    }

    /// Results whose records are read, and whose layers are held, at a time.
    private static let resultsAtOnce = 256
    /// Streams to one node: a small result waits for round trips and disks most of its time.
    private static let lanes = 4
    /// Time between checks for results that lack replicas, and so the time for which a new result has none.
    private static let checkInterval = Duration.seconds(5)
    /// Checks between passes while there are no new results and the members are unchanged: ten minutes.
    private static let checksPerIdlePass = 120

    private let copies: Int
    private let costMin: Double
    private let stores: NodeStores
    private let records: RecordIndex
    private let digests: CacheMapShell
    private let dialer: any PeerDialer
    private var given: [CacheKey: (keepers: [PeerID], lastUsed: Int64)] = [:]
    /// Of the page that is being given.
    private var plan = ReplicationPlan([], copies: 0, among: [])
    /// Changes while a pass goes on.
    package private(set) var tally = Tally()

    /// Wants `copies` other nodes to keep each result whose step took `costMin` seconds, and those that it stands on.
    package init(
        copies: Int, costMin: Double, stores: NodeStores, records: RecordIndex, digests: CacheMapShell,
        dialer: any PeerDialer
    ) {
        self.copies = copies
        self.costMin = costMin
        self.stores = stores
        self.records = records
        self.digests = digests
        self.dialer = dialer
    }

    /// Maintains `--min-copies` until the task is cancelled.
    package func run(counters: RuntimeCounters, logger: Logger) async {
        var last: (executed: UInt64, takers: [PeerID])?
        var (checks, hasWarned) = (0, false)
        while (try? await Task.sleep(for: Self.checkInterval)) != nil {
            let now = (executed: counters.current.verticesExecuted, takers: dialer.peersInService)
            checks = last.map { $0 == now } == true ? checks + 1 : 0
            last = now
            // Two passes follow a change, because a result is counted shortly before its record is stored.
            guard checks == 1 || checks.isMultiple(of: Self.checksPerIdlePass) else { continue }
            await pass()
            if tally.left > 0, !hasWarned, let obstacle = tally.obstacle {
                logger.warning("--min-copies is \(copies + 1), and \(tally.left) results have fewer: \(obstacle)")
            }
            hasWarned = tally.left > 0
        }
    }

    /// Offers each result that lacks copies; ends early when the task is cancelled.
    ///
    /// The caller runs one pass at a time.
    package func pass() async {
        do { try await giveAll() } catch {
            guard !(error is CancellationError) else { return }
            tally.left = max(1, tally.left)
            tally.obstacle = "\(error)"
        }
    }

    private func giveAll() async throws {
        let entries = try await BlockingThread.run { [stores, costMin] in
            try stores.records.entries(worth: costMin)
        }
        var takers = dialer.peersInService
        let (counted, listed) = (Set(takers), Set(entries.map(\.key)))
        given = given.filter { listed.contains($0.key) }.mapValues {
            ($0.keepers.filter(counted.contains), $0.lastUsed)
        }
        let lacking = entries.filter { (given[$0.key]?.keepers.count ?? 0) < copies }
        (tally.left, tally.kept) = (lacking.count, entries.count - lacking.count)
        tally.obstacle = takers.count < copies ? Self.shortage(of: takers.count) : nil
        let possible = min(copies, takers.count)
        var rest = entries.filter { entry in
            given[entry.key].map { $0.keepers.count < possible || $0.lastUsed < entry.lastUsed } ?? true
        }[...]
        while !rest.isEmpty, !takers.isEmpty {
            try await give(rest.prefix(Self.resultsAtOnce), to: takers)
            rest = rest.dropFirst(Self.resultsAtOnce)
            takers.removeAll(where: plan.failed.contains)
        }
    }

    private static func shortage(of takers: Int) -> String {
        takers == 0 ? "no other node takes copies" : "only \(takers + 1) nodes take copies"
    }

    private func give(_ entries: ArraySlice<MapEntry>, to takers: [PeerID]) async throws {
        let held = LayerPins(stores.snapshots)
        defer { held.release() }
        var page: [CacheRecord] = []
        for entry in entries {
            if records.local(entry.key) != nil, let record = try stores.records.record(for: entry.key),
                held.hold(record.outputs.layers.map(\.id))
            {
                page.append(record)
            } else if (given[entry.key]?.keepers.count ?? 0) < copies {
                // Its layers have gone: nothing is there to lose.
                tally.left -= 1
            }
        }
        let offers = try page.map { CopyCall.offer($0, aliases: try stores.records.aliasesWithReads(of: $0.key)) }
        let hints = await digests.holders(of: page.map(\.key))
        plan = ReplicationPlan(
            zip(page, hints).map { .init(anchor: Self.anchor(of: $0), hinted: $1 + (given[$0.key]?.keepers ?? [])) },
            copies: copies, among: takers)
        for record in page { note([], keep: record) }
        while case let round = plan.nextRound(), !round.isEmpty {
            await withDiscardingTaskGroup { [page] group in
                for (taker, results) in round {
                    for lane in 0..<min(Self.lanes, results.count) {
                        let some = stride(from: lane, to: results.count, by: Self.lanes).map { results[$0] }
                        group.addTask { await self.give(some, of: page, offers, to: taker) }
                    }
                }
            }
            try Task.checkCancellation()
        }
    }

    /// The lowest layer that a step has made; all that stands on it goes the same way.
    private static func anchor(of record: CacheRecord) -> Digest {
        let layers = record.outputs.layers
        return (layers.first { $0.blob == nil } ?? layers.last)?.id ?? record.key.digest
    }

    private func give(
        _ some: [Int], of page: [CacheRecord], _ offers: [Peerbuild_Peer_V1_CopyOffer], to taker: PeerID
    ) async {
        do {
            try await CopyCall(dialer: dialer, taker: taker).give(some.map { offers[$0] }) { position, answer in
                await self.heard(answer, of: taker, on: page[some[position]], at: some[position])
            }
        } catch {
            plan.giveUp(on: taker)
            if !Task.isCancelled { tally.obstacle = "node \(dialer.name(of: taker)) takes no copies: \(error)" }
        }
    }

    private func heard(_ answer: Peerbuild_Peer_V1_CopyAnswer, of taker: PeerID, on record: CacheRecord, at index: Int)
    {
        guard answer.refusal.isEmpty else {
            tally.obstacle = "node \(dialer.name(of: taker)) refused a copy: \(answer.refusal)"
            return
        }
        tally.bytes += min(max(0, answer.bytes), record.bytes)
        plan.kept(index, by: taker)
        note(plan.keepers[index], keep: record)
    }

    private func note(_ keepers: [PeerID], keep record: CacheRecord) {
        let before = given.updateValue((keepers, record.lastUsed), forKey: record.key)?.keepers.count ?? 0
        let gain = (keepers.count >= copies ? 1 : 0) - (before >= copies ? 1 : 0)
        tally.kept += gain
        tally.left -= gain
    }
}

extension PeerDialer {
    /// The live peers that are not draining, and so may store replicas.
    package var peersInService: [PeerID] { livePeers.filter { !$0.load.isDraining }.map(\.id) }
}
