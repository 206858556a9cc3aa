internal import Authorization
internal import ClusterModel
internal import FoundationEssentials
internal import GRPCCore
internal import GarbageCollection
internal import GoFormats
internal import Interfaces
internal import Logging
internal import Protos
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// `moby.buildkit.v1.Control`: builds with their sessions and status, workers, disk usage and history.
struct ControlService: Moby_Buildkit_V1_Control.ServiceProtocol {
    let backend: any BuildBackend
    let history: any BuildHistory
    /// Knows the revoked identities, and reaches the nodes' caches.
    let cluster: any ClusterView
    let builds: BuildRegistry
    let sessions: SessionRegistry
    let shutdown: ServerShutdown
    let telemetry: BuildTelemetry
    let logger: Logger

    func listWorkers(
        request: ServerRequest<Moby_Buildkit_V1_ListWorkersRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_ListWorkersResponse> {
        let filters = try RPCError.validatingFilter { try ContainerdFilter(request.message.filter) }
        let worker = backend.worker
        let matches = filters.matches { key in
            if key == "id" { return worker.id }
            return key.hasPrefix("labels.") ? worker.labels[String(key.dropFirst("labels.".count))] : nil
        }
        return ServerResponse(message: .with { $0.record = matches ? [WorkerMessage.record(worker)] : [] })
    }

    func info(
        request: ServerRequest<Moby_Buildkit_V1_InfoRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_InfoResponse> {
        ServerResponse(message: .with { $0.buildkitVersion = WorkerMessage.version(backend.worker) })
    }

    func diskUsage(
        request: ServerRequest<Moby_Buildkit_V1_DiskUsageRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_DiskUsageResponse> {
        try RPCError.validatingFilter { try UsageFilter(request.message.filter) }
        let listing: UsageRequest = .list(filters: request.message.filter, scope: try context.client.scope)
        let ageLimit: Int64 = request.message.ageLimit
        let oldest = UnixTime.now() - max(0, ageLimit)
        let records: Mutex<[Moby_Buildkit_V1_UsageRecord]> = Mutex([])
        try await sendToAllNodes(listing) { record in
            guard ageLimit == 0 || (record.lastUsed ?? record.created) <= oldest else { return }
            records.withLock { $0.append(UsageMessage.record(record)) }
        }
        return ServerResponse(message: .with { $0.record = records.withLock { $0 } })
    }

    func prune(
        request: ServerRequest<Moby_Buildkit_V1_PruneRequest>, context: ServerContext
    ) async throws -> StreamingServerResponse<Moby_Buildkit_V1_UsageRecord> {
        var policy = UsageMessage.policy(request.message)
        policy.scope = try context.client.scope
        // Validated before the stream starts, so that the client gets `InvalidArgument`.
        try RPCError.validatingFilter { try UsageFilter(policy.filters) }
        return StreamingServerResponse { [policy] writer in
            try await sendToAllNodes(.prune(policy)) { try await writer.write(UsageMessage.record($0)) }
            return [:]
        }
    }

    /// Lists or prunes the caches of all live nodes, without the bucket, which is like a remote cache to these clients.
    ///
    /// - Throws: `RPCError` after the others have finished, if a node has failed.
    private func sendToAllNodes(
        _ request: UsageRequest, onRecord: @escaping @Sendable (CacheUsage) async throws -> Void
    ) async throws {
        let failures: Mutex<[String]> = Mutex([])
        try await ErrorStatus.translated {
            try await cluster.usage(request, at: []) { node, event in
                guard node != Holder.bucketName else { return }
                switch event {
                case .record(let record): try await onRecord(record)
                case .failed(let reason): failures.withLock { $0.append("node \(node): \(reason)") }
                case .done, .absent: break
                }
            }
        }
        let reasons: [String] = failures.withLock { $0.sorted() }
        guard !reasons.isEmpty else { return }
        throw RPCError(
            code: .aborted,
            message: "the command has not covered the whole cache (\(reasons.joined(separator: "; "))); check "
                + "`peerbuild status`, and run it again")
    }
}

/// The status stream and the session stream.
extension ControlService {
    /// Streams all events of a build, from its start to its end.
    ///
    /// The headers are sent immediately, because clients wait for them before they do anything else.
    func status(
        request: ServerRequest<Moby_Buildkit_V1_StatusRequest>, context: ServerContext
    ) async throws -> StreamingServerResponse<Moby_Buildkit_V1_StatusResponse> {
        let (reference, session) = (request.message.ref, BuildRegistry.session(in: request.metadata))
        let viewer = try context.viewer
        let metadata: Metadata = ["buildkit-current-timestamp": .string(Date().ISO8601Format())]
        return StreamingServerResponse(metadata: metadata) { writer in
            try await cancelledByClient(context, shutdown) {
                let build = try await build(reference, session: session, for: viewer, orReplayTo: writer)
                // A build that never started has no events.
                guard let handle = try? await build?.handle else { return }
                try await StatusStream.write(handle.events()) { batch in
                    for message in StatusBatch.messages(of: batch) { try await writer.write(message) }
                }
            }
            return [:]
        }
    }

    /// Returns the running build, or replays the log of a finished one from the history and returns nil.
    private func build(
        _ reference: String, session: String?, for viewer: BuildViewer,
        orReplayTo writer: RPCWriter<Moby_Buildkit_V1_StatusResponse>
    ) async throws -> ActiveBuild? {
        func running(within timeout: Duration) async throws -> ActiveBuild {
            try await builds.build(reference, session: session, within: timeout) { viewer.mayAccess($0.cacheScope) }
        }
        // A client that names its session wants that attempt, not the log of an earlier one.
        if session != nil { return try await running(within: BuildRegistry.statusTimeout) }
        // Clients send `Solve` and `Status` concurrently, so the history is queried only after a short wait.
        if let build = try? await running(within: BuildRegistry.solveDelay) { return build }
        try Task.checkCancellation()
        if try await replayStatus(of: reference, for: viewer, to: writer) { return nil }
        return try await running(within: BuildRegistry.statusTimeout)
    }

    /// Serves the tunnel through which the client offers its files, secrets and SSH agents.
    func session(
        request: StreamingServerRequest<Moby_Buildkit_V1_BytesMessage>, context: ServerContext
    ) async throws -> StreamingServerResponse<Moby_Buildkit_V1_BytesMessage> {
        let headers = request.metadata
        guard let id = headers[stringValues: "x-docker-expose-session-uuid"].first(where: { !$0.isEmpty }) else {
            throw RPCError(code: .invalidArgument, message: "Session needs the header x-docker-expose-session-uuid")
        }
        let client = try context.client
        let session = TunneledSession(
            id: id, headers: headers, memory: backend.shares.share(of: .requestBytes, for: client))
        do { try sessions.register(session, of: client) } catch {
            session.close()
            throw error
        }
        return StreamingServerResponse { writer in
            defer { sessions.remove(session, of: client) }
            try await cancelledByClient(context, shutdown) { await session.run(from: request.messages, to: writer) }
            return [:]
        }
    }
}

extension RPCError {
    /// Parses a client's filter, and reports an invalid one as `InvalidArgument`.
    @discardableResult
    static func validatingFilter<Filter>(_ parse: () throws -> Filter) throws -> Filter {
        do { return try parse() } catch let error as FilterError {
            throw RPCError(code: .invalidArgument, message: error.description)
        }
    }
}
