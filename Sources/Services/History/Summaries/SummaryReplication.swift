package import Cluster
internal import ClusterCache
package import ClusterModel
internal import ContentStore
package import Gossip
internal import Interfaces
internal import Logging
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Gives every node the summaries of all builds, so that a query reads one disk and no node's loss matters.
///
/// A node takes the summaries of its own records and replicas. Once a minute it compares each day with one random
/// peer, and fetches what it lacks. One node a minute, on average, does so with the cache bucket too.
package final class SummaryReplication: NodeComponent {
    private typealias Request = Peerbuild_Peer_V1_SummaryRequest
    private typealias Response = Peerbuild_Peer_V1_SummaryResponse

    private static let service: PeerService = PeerService("build-summaries", priority: .prefetch)
    private static let interval: Duration = .seconds(60)
    private static let timeout: Duration = .seconds(30)
    /// The interval until one fetch from a peer has succeeded.
    private static let firstInterval: Duration = .seconds(5)
    private static let stopTimeout: Duration = .seconds(5)
    private static let rowsMax: Int = 1_024
    private static let versionsMax: Int = 16_384

    let store: SummaryStore
    private let records: HistoryStore
    private let dialer: any PeerDialer
    private let bucket: BucketSummaries?
    private let logger: Logger
    private let count: Atomic<Int> = Atomic(0)
    private let hasPeer: Promise<Void> = Promise()
    /// Fulfilled after the first attempt to fetch from a peer.
    private let hasAsked: Promise<Void> = Promise()
    private let hasFetched: Atomic<Bool> = Atomic(false)
    /// Held while summaries are neither with the records nor in the store.
    private let collecting: Mutex<Void> = Mutex(())

    init(of records: HistoryStore, dialer: any PeerDialer, bucket: (any BucketFolder)?, logger: Logger) {
        self.bucket = records.limits.keepsSummaries ? bucket.map(BucketSummaries.init) : nil
        store = SummaryStore(path: records.blobs.root + "/summaries.sqlite", logger: logger)
        self.records = records
        self.dialer = dialer
        self.logger = logger
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(Self.service) { [self] stream, _ in try await serve(stream) }
    }

    package func memberChanged(_ change: MemberChange) async { if !dialer.livePeerIDs.isEmpty { hasPeer.fulfil(()) } }

    package func run() async {
        await pause()
        while !Task.isCancelled {
            if records.limits.keepsSummaries, let peer = dialer.livePeerIDs.randomElement() {
                do { try await fetch(from: peer) } catch {
                    logger.debug("cannot fetch summaries of builds", metadata: ["error": "\(error)"])
                }
                hasAsked.fulfil(())
            }
            await maintain()
            if bucket?.hasRead == false || Int.random(in: 0...dialer.livePeerIDs.count) == 0 {
                do { try await bucket?.exchange(with: self) } catch {
                    logger.debug("cannot keep summaries of builds in the bucket", metadata: ["error": "\(error)"])
                }
            }
            await pause()
        }
    }

    /// A new node does not wait for the interval, because the nodes that it replaces may leave soon.
    private func pause() async {
        guard hasAsked.outcome != nil || hasPeer.outcome != nil && !lacksPeers else {
            _ = try? await withTimeout(Self.interval) { [hasPeer] in try await hasPeer.value }
            return
        }
        try? await Task.sleep(for: lacksPeers ? Self.firstInterval : Self.interval)
    }

    private var lacksPeers: Bool {
        records.limits.keepsSummaries && !hasFetched.load(ordering: .relaxed) && !dialer.livePeerIDs.isEmpty
    }

    /// Says which summaries the node has not read since its start.
    var missing: String? {
        let sources: [String] = [lacksPeers ? "other nodes" : nil, bucket?.hasRead == false ? "the bucket" : nil]
            .compactMap(\.self)
        guard !sources.isEmpty else { return nil }
        return "older builds may be missing, because this node has not yet read the summaries of "
            + sources.joined(separator: " and ")
    }

    package func stop(leaving: Bool) async {
        _ = try? await using { _ in }
        _ = try? await withTimeout(Self.stopTimeout) { try await self.bucket?.exchange(with: self, allDays: false) }
    }

    /// Waits for a peer's summaries and reads the bucket, for a query that comes soon after the start.
    func readOthersOnce() async {
        if lacksPeers { _ = try? await withTimeout(Self.firstInterval) { [hasAsked] in try await hasAsked.value } }
        guard let bucket, !bucket.hasRead else { return }
        _ = try? await withTimeout(Self.timeout) { try await bucket.exchange(with: self) }
    }

    package var stateUsage: [StateLimit: Int] { [.buildSummaries: count.load(ordering: .relaxed)] }

    /// Calls the store on a thread that may block, after it has got the summaries of this node's newest records.
    func using<Answer: Sendable>(_ body: @escaping @Sendable (SummaryStore) throws -> Answer) async throws -> Answer {
        try await BlockingThread.runPooled { [self] in
            try collecting.withLock { _ in try records.passSummaries { try store.add($0, at: UnixTime.now()) } }
            return try body(store)
        }
    }

    private func maintain() async {
        do { count.store(try await using { try $0.expire(at: UnixTime.now()) }, ordering: .relaxed) } catch {
            logger.warning("cannot store summaries of builds", metadata: ["error": "\(error)"])
        }
    }

    /// Fetches the summaries and tombstones that only the peer has, newest first.
    func fetch(from peer: PeerID) async throws {
        let theirs: [Int64: Int64] = try await versions(.days(true), at: peer)
        let own: [Int64: Int64] = try await using { try $0.days() }
        let first: Int64 = SummaryStore.oldest(at: UnixTime.now()) / BuildMeasurements.millisecondsPerDay
        for (day, sum) in theirs.sorted(by: >) where day >= first && own[day] != sum {
            let known: Set<Int64> = Set(try await using { try $0.versions(ofDay: day) }.values)
            let rows: [Int64] = try await versions(.day(day), at: peer).filter { !known.contains($0.value) }.keys
                .sorted()
            for start in stride(from: 0, to: rows.count, by: Self.rowsMax) {
                let some: [Int64] = Array(rows[start...].prefix(Self.rowsMax))
                let entries: [HistoryEntry] = try await call(.entries(.with { $0.rows = some }), at: peer) {
                    try await HistoryClient.entries(on: $0, atMost: some.count)
                }
                try await using { try $0.add(entries, at: UnixTime.now()) }
            }
        }
        hasFetched.store(true, ordering: .relaxed)
    }

    private func versions(_ request: Request.OneOf_Request, at peer: PeerID) async throws -> [Int64: Int64] {
        try await call(request, at: peer) { stream in
            var versions: [Int64: Int64] = [:]
            while let message = try await stream.receive() {
                versions.merge(try Response(serializedBytes: message).versions) { $1 }
                guard versions.count <= 2 * StateLimit.buildSummaries.capacity else {
                    throw PeerCallError.malformed("too many summaries")
                }
            }
            return versions
        }
    }

    private func call<Answer: Sendable>(
        _ request: Request.OneOf_Request, at peer: PeerID,
        _ read: @escaping @Sendable (any PeerStream) async throws -> Answer
    ) async throws -> Answer {
        try await dialer.withStream(Self.service, to: peer, timeout: Self.timeout) { stream in
            try await stream.send(Request.with { $0.request = request })
            return try await read(stream)
        }
    }

    private func serve(_ stream: any PeerStream) async throws {
        switch try await stream.receive(Request.self, timeout: Self.timeout).request {
        case .days: try await send(using { try $0.days() }, on: stream)
        case .day(let day): try await send(using { try $0.versions(ofDay: day) }, on: stream)
        case .entries(let wanted) where wanted.rows.count <= Self.rowsMax:
            let entries: [HistoryEntry] = try await using { try $0.entries(in: wanted.rows) }
            for response in HistoryEntry.responses(of: entries) { try await stream.send(response) }
        case .entries, nil: throw PeerCallError.malformed("an invalid request for summaries")
        }
        await stream.finish()
    }

    private func send(_ versions: [Int64: Int64], on stream: any PeerStream) async throws {
        let pairs: [(Int64, Int64)] = versions.map { ($0, $1) }
        for start in stride(from: 0, to: pairs.count, by: Self.versionsMax) {
            try await stream.send(
                Response.with { $0.versions = .init(uniqueKeysWithValues: pairs[start...].prefix(Self.versionsMax)) })
        }
    }
}
