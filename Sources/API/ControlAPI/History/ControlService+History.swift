internal import Authorization
internal import ClusterModel
internal import FoundationEssentials
internal import GRPCCore
internal import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// The history of the cluster's builds.
extension ControlService {
    /// The interval at which other nodes are polled while a client listens.
    private static let historyPollInterval = Duration.seconds(5)
    /// The number of records per read, which is as many as buildx lists.
    private static let recordBatchSize = 50

    func listenBuildHistory(
        request: ServerRequest<Moby_Buildkit_V1_BuildHistoryRequest>, context: ServerContext
    ) async throws -> StreamingServerResponse<Moby_Buildkit_V1_BuildHistoryEvent> {
        let request = request.message
        guard request.limit >= 0 else {
            throw RPCError(code: .invalidArgument, message: "invalid limit \(request.limit)")
        }
        let filter = try RPCError.validatingFilter { try HistoryFilter(request.filter, now: UnixTime.now()) }
        let reference = request.ref.isEmpty ? nil : request.ref
        let (history, scope) = (VisibleHistory(history, to: try context.viewer), try context.client.scope)
        let metadata: Metadata = ["buildkit-current-timestamp": .string(Date().ISO8601Format())]
        return StreamingServerResponse(metadata: metadata) { writer in
            let start = ContinuousClock.now
            try await cancelledByClient(context, shutdown) {
                // Subscribed before the first read, so that no change is missed.
                let changes = history.changes()
                var listener = HistoryListener(isActiveOnly: request.activeOnly)
                let limit = request.limit > 0 ? Int(request.limit) : Int.max
                let first = listener.first(
                    await history.builds(reference, noOlderThan: .zero), newestFirst: request.limit > 0)
                let sent: (count: Int, missed: [String]) = try await send(
                    first, of: history, filter, atMost: limit, to: writer)
                listener.missed(sent.missed)
                if request.earlyExit, !request.activeOnly, sent.count < limit {
                    for record in try await history.expired(reference, filter, beside: first).prefix(limit - sent.count)
                    {
                        try await writer.write(
                            .with {
                                $0.type = .complete
                                $0.record = record
                            })
                    }
                }
                guard !request.earlyExit else { return }
                try await withTicks(every: Self.historyPollInterval, and: changes) { ticks in
                    for await _ in ticks {
                        try await backend.shares.pace(scope)
                        let next = listener.next(await history.builds(reference, noOlderThan: Self.historyPollInterval))
                        listener.missed(try await send(next, of: history, filter, atMost: .max, to: writer).missed)
                    }
                }
            }
            let notices: [String?] = [
                UnansweredNodes.notice(await cluster.unansweredNodes(since: start)),
                filter.searchedTexts.isEmpty ? nil : history.missingSummaries,
            ]
            return notices.compactMap(\.self).reduce(into: [:]) {
                $0.addBinary(Array($1.utf8), forKey: UnansweredNodes.trailer)
            }
        }
    }

    /// Sends the records that match the filter, after reading the full entries of outlines.
    ///
    /// - Returns: their number, and the references whose records no node served.
    private func send(
        _ builds: [HistoryEntry], of history: VisibleHistory, _ filter: HistoryFilter, atMost limit: Int,
        to writer: RPCWriter<Moby_Buildkit_V1_BuildHistoryEvent>
    ) async throws -> (count: Int, missed: [String]) {
        var (rest, missed) = (limit, [String]())
        for start in stride(from: 0, to: builds.count, by: Self.recordBatchSize) where rest > 0 {
            let some = builds[start..<min(builds.count, start + Self.recordBatchSize)]
            let missing = some.filter { !$0.isDeleted && $0.document.isEmpty }.map(\.reference)
            let read = missing.isEmpty ? [] : await history.entries(of: missing)
            let entries = Dictionary(read.map { ($0.reference, $0) }) { first, _ in first }
            for build in some where rest > 0 {
                let entry = entries[build.reference] ?? build
                guard entry.isDeleted || !entry.document.isEmpty else {
                    missed.append(build.reference)
                    continue
                }
                // A record that was deleted in the meantime is reported next time.
                guard entry.isDeleted == build.isDeleted, let event = HistoryRecord.event(entry, filter) else {
                    continue
                }
                try await writer.write(event)
                rest -= 1
            }
        }
        return (limit - rest, missed)
    }

    /// Gives `body` a stream that ticks on each change and each period, until the server stops.
    private func withTicks(
        every period: Duration, and changes: AsyncStream<Void>, _ body: (AsyncStream<Void>) async throws -> Void
    ) async throws {
        let (ticks, tick) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
        try await withThrowingTaskGroup(of: Void.self) { group in
            defer { group.cancelAll() }
            group.addTask { for await _ in changes { tick.yield() } }
            group.addTask {
                while true {
                    try await Task.sleep(for: period)
                    tick.yield()
                }
            }
            group.addTask { [shutdown] in
                _ = try? await shutdown.grace
                tick.finish()
            }
            try await body(ticks)
        }
    }

    func updateBuildHistory(
        request: ServerRequest<Moby_Buildkit_V1_UpdateBuildHistoryRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_UpdateBuildHistoryResponse> {
        let request = request.message
        guard !request.ref.isEmpty else {
            throw RPCError(code: .invalidArgument, message: "UpdateBuildHistory needs a Ref")
        }
        // A record is complete when its build ends, so there is nothing to wait for.
        if request.finalize, !request.delete { return ServerResponse(message: .init()) }
        let unknown = RPCError(code: .notFound, message: "no live node has a record of build \(request.ref)")
        guard HistoryEntry.isReference(request.ref) else { throw unknown }
        let history = VisibleHistory(history, to: try context.viewer)
        let isKnown = try await ErrorStatus.translated {
            try await request.delete
                ? history.delete(request.ref) : history.pin(request.ref, request.pinned)
        }
        guard isKnown else { throw unknown }
        return ServerResponse(message: .init())
    }

    /// Replays the status of a finished build; false if no node has its record.
    func replayStatus(
        of reference: String, for viewer: BuildViewer, to writer: RPCWriter<Moby_Buildkit_V1_StatusResponse>
    ) async throws -> Bool {
        let history = VisibleHistory(history, to: viewer)
        guard let (entry, record) = await history.record(of: reference), entry.completed != nil else { return false }
        try await StatusLog.replay(record, from: history) { try await writer.write($0) }
        return true
    }
}

extension VisibleHistory {
    /// Returns the builds that have only a summary, newest first, if one build, image or commit is asked for.
    fileprivate func expired(
        _ reference: String?, _ filter: HistoryFilter, beside recorded: [HistoryEntry]
    ) async throws -> [Moby_Buildkit_V1_BuildHistoryRecord] {
        var (known, found): (Set<String>, [SummarizedBuild]) = (Set(recorded.map(\.reference)), [])
        if let reference {
            if known.isEmpty, let build = await summary(of: reference) { found = [build] }
        } else {
            for text in Set(filter.searchedTexts) {
                found += try await ErrorStatus.translated { try await summaries(.text(text)) }
            }
        }
        return found.sorted { $0.entry.created > $1.entry.created }.filter { known.insert($0.entry.reference).inserted }
            .map(\.record).filter(filter.matches)
    }
    /// Returns the outlines of all builds, or the entry of one.
    fileprivate func builds(_ reference: String?, noOlderThan age: Duration) async -> [HistoryEntry] {
        guard let reference else { return await outlines(noOlderThan: age) }
        return HistoryEntry.isReference(reference) ? await entries(of: [reference]) : []
    }
}
