internal import CacheMap
internal import CacheRecords
internal import Cluster
internal import ClusterModel
internal import DashboardModel
internal import Foundation
internal import Gossip
internal import Interfaces
internal import OCI
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Counts the work that this node's builds saved, and persists the counts across restarts.
final class SavingsStore: Sendable {
    /// The timeout for a holder's response with the run times of steps.
    private static let responseTimeout = Duration.seconds(3)
    /// The maximum number of holders that are queried for one build.
    ///
    /// Those with the most keys come first.
    private static let holdersMax = 8
    /// The maximum number of keys in one request to a holder.
    static let keysMax = 1_024

    private let path: String
    private let records: RecordStore
    private let digests: CacheMapShell
    private let dialer: any PeerDialer
    /// Returns the node's total since its start.
    private let registryBytesPulled: @Sendable () -> UInt64
    /// The part of that total that has been subtracted from the savings.
    private let subtractedBytes = Mutex<UInt64>(0)
    private let state: Mutex<(hours: HourlySavings, builder: SeparateBuilder, isWritten: Bool)>

    init(
        path: String, records: RecordStore, digests: CacheMapShell, dialer: any PeerDialer,
        registryBytesPulled: @escaping @Sendable () -> UInt64
    ) {
        self.registryBytesPulled = registryBytesPulled
        self.path = path
        self.records = records
        self.digests = digests
        self.dialer = dialer
        let text = (try? String(contentsOfFile: path, encoding: .utf8)) ?? ""
        state = Mutex((HourlySavings(text: text), SeparateBuilder(text: text), true))
    }

    var line: ItemLine {
        subtractPulls()
        return state.withLock { $0.hours.line }
    }

    /// Subtracts the node's new pulls from registries, which it also makes for the builds of other nodes.
    private func subtractPulls() {
        var counts = HourlySavings.Counts()
        counts.registryBytes = subtractedBytes.withLock { subtracted in
            let total = registryBytesPulled()
            return -Int64(clamping: total &- exchange(&subtracted, with: total))
        }
        if counts.registryBytes != 0 { add(counts) }
    }

    private func add(_ counts: HourlySavings.Counts) {
        state.withLock { state in
            state.hours.add(counts, at: UnixTime.now())
            state.isWritten = false
        }
    }

    /// Counts a finished build.
    ///
    /// The run time of a cached step is in its record, on the node that ran it.
    func count(_ timeline: BuildTimeline, imageBlobs: [Digest: Int64]) async {
        var counts = HourlySavings.Counts()
        (counts.builds, counts.registryBytes) = (1, state.withLock { $0.builder.use(blobs: imageBlobs) })
        var (keys, nodes) = ([Digest](), [String?]())
        for step in timeline.steps where step.kind == .run {
            switch step.state(in: timeline.summary.reference) {
            case .ran:
                counts.ran += 1
                if let key = step.activity.key { _ = state.withLock { $0.builder.use(key) } }
            case .here, .peer, .cached, .shared:
                // A separate builder shares steps between its own builds too.
                guard let key = step.activity.key, state.withLock({ $0.builder.use(key) }),
                    (step.activity.build ?? timeline.summary.reference) == timeline.summary.reference
                else { continue }
                counts.saved += 1
                keys.append(key)
                nodes.append(step.report?.node)
            case .pending, .queued, .running, .following, .loaded, .failed, .cancelled: break
            }
        }
        // Each step's record is in one of the scopes that the build reads.
        var saved = [UInt32](repeating: 0, count: keys.count)
        for scope in timeline.summary.scope.readable {
            let unknown = keys.indices.filter { saved[$0] == 0 }
            let found = await milliseconds(
                of: unknown.map { CacheKey(keys[$0]).scoped(scope).digest }, foundAt: unknown.map { nodes[$0] })
            for (index, milliseconds) in zip(unknown, found) { saved[index] = milliseconds }
        }
        counts.savedMilliseconds = saved.reduce(0) { $0 + Int64($1) }
        add(counts)
    }

    /// Returns the run time for each scoped key, or 0 if it is unknown.
    ///
    /// It queries `nodes` as well as the holders from the cache map, which lacks steps that just finished.
    private func milliseconds(of keys: [Digest], foundAt nodes: [String?]) async -> [UInt32] {
        var known = keys.map(milliseconds(of:))
        var wanted: [PeerID: [Int]] = [:]
        let peers = dialer.livePeers
        let unknown = keys.indices.filter { known[$0] == 0 }
        for (index, holders) in zip(unknown, await digests.holders(of: unknown.map { CacheKey(keys[$0]) })) {
            for peer in peers where peer.name == nodes[index] || holders.contains(peer.id) {
                wanted[peer.id, default: []].append(index)
            }
        }
        for (holder, all) in wanted.sorted(by: { $0.value.count > $1.value.count }).prefix(Self.holdersMax) {
            let indices = all.filter { known[$0] == 0 }.prefix(Self.keysMax)
            guard !indices.isEmpty else { continue }
            let request = Peerbuild_Peer_V1_LiveRequest.with { $0.costs.keys = indices.map { Data(keys[$0].bytes) } }
            let response: Peerbuild_Peer_V1_LiveResponse? = try? await dialer.call(
                .live, at: holder, request, timeout: Self.responseTimeout)
            for (index, milliseconds) in zip(indices, response?.milliseconds ?? []) { known[index] = milliseconds }
        }
        return known
    }

    /// Returns the run time in this node's record for the key, or 0 if there is none.
    func milliseconds(of key: Digest) -> UInt32 {
        let seconds = (try? records.cost(of: CacheKey(key))) ?? 0
        return UInt32(exactly: (seconds * 1_000).rounded(.up)) ?? 0
    }

    /// Writes the counts if they have changed.
    ///
    /// Errors are ignored, because only the counts are lost.
    func write() {
        subtractPulls()
        let text: String? = state.withLock { state in
            exchange(&state.isWritten, with: true) ? nil : state.builder.text + state.hours.text
        }
        guard let text else { return }
        try? Data(text.utf8).write(to: URL(filePath: path))
    }
}
