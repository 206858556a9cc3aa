internal import Authorization
internal import CacheMap
internal import ClusterModel
internal import FoundationEssentials
internal import GRPCCore
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// `peerbuild.v1.Builds`: serves `peerbuild attach`, `cancel`, `why` and `top` for the builds of all nodes.
struct BuildsService: Peerbuild_V1_Builds.SimpleServiceProtocol {
    /// The polling interval for a build that has no coordinator or is being cancelled.
    private static let pollInterval = Duration.milliseconds(250)
    /// The time that a cancelled build may take to end.
    private static let completionTimeout = Duration.seconds(30)
    /// The most running builds that an error lists.
    private static let namedMax = 10
    /// The user is notified after this many failed log streams.
    ///
    /// A coordinator's crash or the end of the build causes one.
    private static let silentLogFailuresMax = 5
    private static let logUnavailableNotice =
        "cannot stream the log from the build's coordinator; waiting for the build to end"

    let history: any BuildHistory
    let local: BuildRegistry
    /// Nil if only this server's builds are available.
    let cluster: (any ClusterBuilds)?
    let nodes: any ClusterView
    let live: (any DashboardStream)?
    let gate: AdmissionGate
    let shutdown: ServerShutdown
    let backend: any BuildBackend
    let authorizer: ClientAuthorizer
    let images: (any SavedImageIndex)?

    private var running: any RunningBuilds { cluster ?? local }

    func handOver(
        request: Peerbuild_V1_HandOverRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_HandOverResponse {
        var response = Peerbuild_V1_HandOverResponse()
        if request.leaves {
            let build = try await local.ownBuild(request.ref, within: .zero, of: context)
            // Its steps outlive a build that is handed over, so only the node decides when that happens.
            guard gate.migratesBuilds else {
                throw RPCError(code: .failedPrecondition, message: "the node is not draining, and keeps the build")
            }
            try await build.handOver()
        } else if gate.migratesBuilds {
            response.wanted = true
            for (id, address) in await cluster?.otherCoordinators() ?? [] {
                response.nodes.append(
                    .with {
                        $0.id = id
                        $0.address = address
                    })
            }
        }
        return response
    }

    func watch(
        request: Peerbuild_V1_WatchRequest, response: RPCWriter<Peerbuild_V1_WatchResponse>, context: ServerContext
    ) async throws {
        guard let live else { throw RPCError(code: .unimplemented, message: "this server has no dashboard stream") }
        let viewer = try context.viewer
        try await cancelledByClient(context, shutdown) {
            do {
                try await firstToEnd {
                    try await live.watch(for: viewer) { lines in
                        try await response.write(.with { $0.lines = Data(lines) })
                    }
                } or: {
                    // A stopping node does not wait for watchers.
                    _ = try await shutdown.grace
                }
            } catch { throw RPCError(code: .unavailable, message: "\(error)") }
        }
    }

    func attach(
        request: Peerbuild_V1_AttachRequest, response: RPCWriter<Peerbuild_V1_AttachEvent>, context: ServerContext
    ) async throws {
        let history = VisibleHistory(history, to: try context.viewer)
        try await cancelledByClient(context, shutdown) {
            var state = AttachState(wasRunning: request.wasRunning)
            var logFailures = 0
            let start = ContinuousClock.now
            while true {
                let (status, record) = try await observe(at: request.ref, in: history)
                switch state.next(status, now: .now - start) {
                case .follow(let created):
                    if await follow(request.ref, created: created, response) {
                        state.followed()
                        continue
                    }
                    logFailures += 1
                    if logFailures == Self.silentLogFailuresMax {
                        try await response.write(.with { $0.notice = Self.logUnavailableNotice })
                    }
                case .wait: break
                case .announceLoss: try await response.write(.with { $0.notice = Self.loss(of: request.ref) })
                case .end(let showsLog): return try await end(record, showsLog: showsLog, response)
                case .unknown: throw await unknown(request.ref, in: history, since: start)
                case .lost: throw Self.lost(request.ref)
                }
                try await Task.sleep(for: Self.pollInterval)
            }
        }
    }

    func cancel(
        request: Peerbuild_V1_CancelRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_CancelResponse {
        let viewer = try context.viewer
        let history = VisibleHistory(history, to: viewer)
        let client: ClientIdentity = try context.client
        let author: String =
            client == .unauthenticatedAdmin ? String(context.callerName.prefix { $0 != "," }) : client.name
        let reason: String = "the build was cancelled with `peerbuild cancel` by " + ClientIdentity.escaped(author)
        // Recorded first, because the call takes effect even if its client does not wait for the result.
        try authorizer.audit(
            "cancelling", in: context,
            target: ClientIdentity.escaped(String(request.ref.prefix(HistoryEntry.referenceBytesMax))))
        return try await cancelledByClient(context, shutdown) {
            var state = AttachState(wasRunning: false)
            // The start times of the builds that the history has shown as running.
            var followed: Set<Int64> = []
            var hasCancelled = false
            let start = ContinuousClock.now
            while true {
                let (status, record) = try await observe(at: request.ref, in: history)
                if case .running(let created) = status { followed.insert(created) }
                let step = state.next(status, now: .now - start)
                // The history has one entry for a reference, but clients can use it for more than one thing at a time.
                let hadActivities = await authorizer.cluster.stopActivities(of: request.ref, in: viewer.scope)
                // Repeated, because the build may have failed over and its earlier coordinator may be back. It also
                // makes the nodes reject the build if its client fails over later. A build may have no record.
                let isRunning = await running.cancel(request.ref, in: viewer.scope, reason: reason)
                if hadActivities, !isRunning { return .init() }
                hasCancelled = hasCancelled || isRunning
                switch step {
                case _ where isRunning, .follow:
                    guard .now - start < AttachState.failoverTimeout + Self.completionTimeout else {
                        throw RPCError(
                            code: .deadlineExceeded, message: "build \(request.ref) is still running; try again")
                    }
                case .wait, .announceLoss: break
                case .end:
                    guard record.error.code != RPCError.Code.cancelled.rawValue else { return .init() }
                    // The record is that of another build with the reference.
                    if hasCancelled, case .ended(let created) = status, !followed.contains(created) { return .init() }
                    let end = record.hasError ? "failed" : "succeeded"
                    throw RPCError(code: .failedPrecondition, message: "build \(request.ref) has already \(end)")
                case .unknown where hasCancelled: return .init()
                case .unknown: throw await unknown(request.ref, in: history, since: start)
                case .lost: throw Self.lost(request.ref)
                }
                try await Task.sleep(for: Self.pollInterval)
            }
        }
    }

    func why(request: Peerbuild_V1_WhyRequest, context: ServerContext) async throws -> Peerbuild_V1_WhyResponse {
        try await answering(context) {
            try await CacheMissQuery(history: $0.history).answer(
                step: request.step, build: request.ref.isEmpty ? nil : request.ref,
                against: request.against.isEmpty ? nil : request.against)
        }
    }

    func repeats(
        request: Peerbuild_V1_RepeatsRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_RepeatsResponse {
        try await answering(context) { await RepeatsQuery(builds: $0).answer(step: request.step) }
    }

    func diff(
        request: RPCAsyncSequence<Peerbuild_V1_DiffRequest, any Error>, context: ServerContext
    ) async throws -> Peerbuild_V1_DiffResponse {
        let role: Role = try context.client.role
        return try await answering(context) { builds in
            // A client that stops sending must not keep the memory for listings.
            let timeout: RPCError = RPCError(code: .deadlineExceeded, message: "the diff has not ended in 3 minutes")
            return try await withTimeout(.seconds(180), orThrow: timeout) {
                var first: Peerbuild_V1_DiffRequest?
                var listings: LayerListings = LayerListings(from: role)
                for try await message in request {
                    for listing in message.listings { try listings.add(listing) }
                    first = first ?? message
                }
                return try await ImageQuery(builds: builds).diff(first ?? .init(), listed: listings.layers)
            }
        }
    }

    func waste(request: Peerbuild_V1_WasteRequest, context: ServerContext) async throws -> Peerbuild_V1_WasteResponse {
        try await answering(context) { try await ImageQuery(builds: $0).waste(request) }
    }

    /// Runs a query on the builds that the client may see.
    private func answering<Answer>(
        _ context: ServerContext, _ query: (RecordedBuilds) async throws -> Answer
    ) async throws -> Answer {
        do {
            return try await query(
                RecordedBuilds(history: VisibleHistory(history, to: context.viewer), backend: backend))
        } catch let error as BuildError {
            throw RPCError(code: .notFound, message: error.message)
        }
    }

    func revoke(
        request: Peerbuild_V1_RevokeRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_RevokeResponse {
        let selection: ResultSelection
        do { selection = try ResultSelection(request) } catch {
            throw RPCError(code: .invalidArgument, message: error.message)
        }
        var (generation, failure) = (Int64.max, String?.none)
        // Read first, because the nodes remove revoked images by themselves too.
        let saved = await images?.images(below: .root) ?? []
        if !request.dryRun {
            // The interceptor's entries name only the method.
            try authorizer.audit("revoking", in: context, target: selection.auditText)
            (generation, failure) = await backend.revoke(selection)
        }
        let query = RevocationQuery(history: history, revocation: ResultRevocation(selection, generation: generation))
        let removed = request.dryRun ? [] : query.affected(among: await images?.images(below: .root) ?? [])
        for image in removed {
            try authorizer.audit("removing", in: context, target: image.auditText)
        }
        if !removed.isEmpty { try await images?.remove(removed) }
        if let failure {
            throw RPCError(
                code: .aborted,
                message: "the revocation is in effect on this node, but \(failure); other nodes may use the results "
                    + "until it reaches them. Check `peerbuild status`, and repeat the command")
        }
        var response = try await cancelledByClient(context, shutdown) { try await query.answer(saved: saved) }
        response.revoked = !request.dryRun
        return response
    }

    /// Looks a build up on the live nodes; the record is empty if it is unknown.
    private func observe(
        at reference: String, in history: VisibleHistory
    ) async throws -> (AttachState.BuildStatus, Moby_Buildkit_V1_BuildHistoryRecord) {
        guard HistoryEntry.isReference(reference), !reference.isEmpty else {
            throw RPCError(
                code: .invalidArgument,
                message: "a build reference must have 1 to \(HistoryEntry.referenceBytesMax) printable characters")
        }
        let found = await history.record(of: reference)
        // A stopping node has lost its peers, so its view is incomplete.
        guard !shutdown.hasBegun else { throw RPCError(code: .unavailable, message: "the node is stopping") }
        guard let (entry, record) = found else { return (.nothing, .init()) }
        guard let completed = entry.completed else { return (.running(created: entry.created), record) }
        guard record.exporterResponse[HistoryRecording.interruptedKey] != nil else {
            return (.ended(created: entry.created), record)
        }
        return (.interrupted(created: entry.created, ago: .nanoseconds(UnixTime.now() - max(0, completed))), record)
    }

    /// Relays a coordinator's log; false if the stream broke.
    private func follow(
        _ reference: String, created: Int64, _ response: RPCWriter<Peerbuild_V1_AttachEvent>
    ) async -> Bool {
        let end: Void? = try? await StatusLog.follow(reference, created: created, in: running) { message in
            try await response.write(.with { $0.status = message })
        }
        return end != nil
    }

    private func end(
        _ record: Moby_Buildkit_V1_BuildHistoryRecord, showsLog: Bool, _ response: RPCWriter<Peerbuild_V1_AttachEvent>
    ) async throws {
        do {
            if showsLog {
                try await StatusLog.replay(record, from: history) { message in
                    try await response.write(.with { $0.status = message })
                }
            }
        } catch {
            try await response.write(.with { $0.notice = "the log of build \(record.ref) cannot be read: \(error)" })
        }
        var end = Peerbuild_V1_AttachEvent.End()
        if record.hasError { end.error = await detailedError(of: record) ?? record.error }
        for (_, image) in record.result.results.sorted(by: { $0.key < $1.key }) { end.images.append(image.digest) }
        try await response.write(.with { $0.end = end })
    }

    /// The build's error with its source locations; nil if no node has it or it is too large.
    private func detailedError(of record: Moby_Buildkit_V1_BuildHistoryRecord) async -> Google_Rpc_Status? {
        guard let blob = Digest(record.externalError.digest),
            (1...Int64(ErrorStatus.trailerBytesMax)).contains(record.externalError.size),
            let bytes = try? await history.read(blob, from: 0, count: Int(record.externalError.size))
        else { return nil }
        return try? Google_Rpc_Status(serializedBytes: bytes)
    }

    private func unknown(
        _ reference: String, in history: VisibleHistory, since start: ContinuousClock.Instant
    ) async -> RPCError {
        let others = await history.outlines(noOlderThan: .zero).filter { $0.completed == nil && !$0.isDeleted }
        let names = others.suffix(Self.namedMax).map(\.reference).joined(separator: ", ")
        let notice = UnansweredNodes.notice(await nodes.unansweredNodes(since: start)).map { "; " + $0 } ?? ""
        if others.contains(where: { $0.reference == reference }) {
            return RPCError(
                code: .notFound,
                message: "the coordinator of build \(reference) does not answer; try again when it does, "
                    + "or when the build's client has failed over" + notice)
        }
        return RPCError(
            code: .notFound,
            message: "no live node runs build \(reference) or has a record of it; if its coordinator has failed, "
                + "the build reappears when its client fails over. "
                + (others.isEmpty ? "No build is running" : "The newest running builds: \(names)") + notice)
    }

    private static func loss(of reference: String) -> String {
        "the coordinator of build \(reference) is unreachable; waiting up to "
            + "\(AttachState.failoverTimeout.components.seconds) s for its client to fail over"
    }

    private static func lost(_ reference: String) -> RPCError {
        RPCError(
            code: .notFound,
            message: "build \(reference): the coordinator is unreachable and the client did not fail over. "
                + "Rerun the build; completed steps are reused."
        )
    }
}
