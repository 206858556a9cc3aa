internal import Authorization
internal import ClusterModel
internal import FoundationEssentials
internal import GRPCCore
internal import GarbageCollection
internal import Interfaces
internal import Protos
internal import SwiftProtobuf

/// `peerbuild.v1.Cluster`: serves `peerbuild status`, `explain`, `drain`, `leave` and related commands.
struct ClusterService: Peerbuild_V1_Cluster.SimpleServiceProtocol {
    let cluster: any ClusterView
    let history: any BuildHistory
    let running: any RunningBuilds
    let backend: any BuildBackend
    let authorizer: ClientAuthorizer
    let requiresCertificates: Bool

    func status(
        request: Peerbuild_V1_StatusRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_StatusResponse {
        var response = Peerbuild_V1_StatusResponse()
        response.members = await cluster.members()
        response.builds = try await cluster.builds(for: context.viewer)
        let start = ContinuousClock.now
        response.activities = try await cluster.activities(for: context.viewer)
        response.counters = await cluster.counters()
        response.scopes = await cluster.scopes(within: try context.viewer.scope)
        response.unansweredNodes = await cluster.unansweredNodes(since: start)
        response.gossip = await cluster.gossip(for: try context.viewer)
        let links = await cluster.links()
        response.counters.links = links.counters
        response.links = links.links
        return response
    }

    func explain(
        request: Peerbuild_V1_ExplainRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_ExplainResponse {
        let viewer = try context.viewer
        // A build that has failed here may have failed over, and the newest build may be that of any node.
        let own = await cluster.report(ofBuild: request.ref.isEmpty ? nil : request.ref, for: viewer)
        var response = own.map(ReportQuery.response) ?? .init()
        if own?.hasFailed != false || request.ref.isEmpty {
            let query = ReportQuery(history: VisibleHistory(history, to: viewer), running: running)
            do { response = try await query.answer(for: request.ref) } catch {
                guard own != nil else { throw RPCError(code: .notFound, message: error.message) }
            }
        }
        if request.sizes {
            let builds: RecordedBuilds = RecordedBuilds(history: VisibleHistory(history, to: viewer), backend: backend)
            await StepSizes(builds: builds).add(to: &response)
        }
        response = response.withoutLayers
        let members = await cluster.members()
        response.coordinatorSlots = members.first { $0.name == response.coordinator }?.slots ?? 0
        response.nodes = UInt32(clamping: members.count { $0.state == "alive" || $0.state == "suspect" })
        return response
    }

    func drain(
        request: Peerbuild_V1_DrainRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_DrainResponse {
        try await Self.failing(with: .notFound) { try await cluster.setDraining(node: request.node, request.drain) }
        return .init()
    }

    func drainFully(
        request: Peerbuild_V1_DrainFullyRequest, response: RPCWriter<Peerbuild_V1_DrainProgress>,
        context: ServerContext
    ) async throws {
        let timeout = request.hasTimeoutMilliseconds ? Duration.milliseconds(request.timeoutMilliseconds) : nil
        try await Self.failing(with: .failedPrecondition) {
            try await cluster.drain(node: request.node.isEmpty ? nil : request.node, within: timeout) { update in
                try await response.write(
                    .with {
                        $0.text = update.text
                        $0.over = update.state != .underWay
                        $0.complete = update.state == .complete
                    })
            }
        }
    }

    func diagnose(
        request: Peerbuild_V1_DiagnoseRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_DiagnoseResponse {
        var response = Peerbuild_V1_DiagnoseResponse()
        // Warnings about the configuration name other scopes, and tell a stranger what to attack.
        let seesAll = try context.viewer.seesAll
        response.findings = await cluster.diagnose().filter { seesAll || $0.check != .configuration }.map { finding in
            .with {
                $0.node = finding.node
                $0.check = finding.check.rawValue
                $0.status = finding.status.rawValue
                $0.message = finding.message
                $0.remedy = finding.remedy
            }
        }
        return response
    }

    func leave(
        request: Peerbuild_V1_LeaveRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_LeaveResponse {
        await cluster.leave()
        return .init()
    }

    func keys(request: Peerbuild_V1_KeysRequest, context: ServerContext) async throws -> Peerbuild_V1_KeysResponse {
        let change: KeyChange =
            switch request.action {
            case .list: .list
            case .install: .install(request.key)
            case .use: .use(request.key)
            case .remove: .remove(request.key)
            case .rotate: .rotate(request.key.isEmpty ? nil : request.key)
            case .UNRECOGNIZED(let number):
                throw RPCError(code: .invalidArgument, message: "key action \(number) is not known to this node")
            }
        let keys = try await Self.failing(with: .failedPrecondition) { try await cluster.changeKeys(change) }
        return .with { $0.keys = keys }
    }

    func revokeIdentity(
        request: Peerbuild_V1_RevokeIdentityRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_RevokeIdentityResponse {
        var response = Peerbuild_V1_RevokeIdentityResponse()
        if !request.name.isEmpty {
            let caller = try context.client
            guard request.undo || !caller.isMatched(by: request.name) else {
                throw RPCError(
                    code: .failedPrecondition,
                    message: "\"\(ClientIdentity.escaped(request.name))\" would revoke your own identity; use a "
                        + "narrower name, another administrator's certificate or a node's Unix socket")
            }
            try authorizer.audit(
                request.undo ? "restoring" : "revoking", in: context, target: ClientIdentity.escaped(request.name))
            response.unconfirmedNodes = try await Self.failing(with: .failedPrecondition) {
                try await cluster.setRevoked(request.name, !request.undo)
            }
        }
        response.revoked = cluster.revokedIdentities
        return response
    }

    func issueToken(
        request: Peerbuild_V1_IssueTokenRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_IssueTokenResponse {
        let (client, scope) = (try context.client, try context.selectedScope(request.scope))
        let (now, seconds) = (Int(Date().timeIntervalSince1970), Int(request.ttlSeconds))
        let token = try await Self.failing(with: .invalidArgument) {
            try AccessToken(for: client, scope: scope, repositories: request.repositories, seconds: seconds, at: now)
        }
        let purpose: AccessToken.Purpose = request.dashboard ? .dashboard : .pull
        let text = try await Self.failing(with: .internalError) { try cluster.signToken(token, for: purpose) }
        try authorizer.audit("succeeded", in: context, target: "\(purpose.rawValue):\(scope)")
        let dashboardURL = request.dashboard ? await cluster.dashboardURL(isClientRemote: context.isRemote) : nil
        return .with {
            $0.token = text
            $0.scope = scope.description
            $0.expires = Int64(token.expiry)
            $0.shortened = token.expiry < now + seconds
            $0.required = requiresCertificates
            $0.registries = cluster.registryHosts
            $0.dashboardURL = dashboardURL ?? ""
        }
    }

    func whoAmI(
        request: Peerbuild_V1_WhoAmIRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_WhoAmIResponse {
        let client = try context.client
        let policy = cluster.policy(of: client)
        return .with {
            $0.name = client.name
            $0.role = client.role.rawValue
            $0.scope = client.scope.description
            if client.expiry != .max { $0.expires = Int64(client.expiry) }
            $0.untrusted = policy.isUntrusted
            if client.role >= .build { $0.limits = policy.limits }
        }
    }

    /// Runs `body` and reports its errors with `code`; cancellations and `RPCError`s pass unchanged.
    static func failing<Value>(with code: RPCError.Code, _ body: () async throws -> Value) async throws -> Value {
        do { return try await body() } catch let error where !(error is RPCError || error is CancellationError) {
            throw RPCError(code: code, message: "\(error)")
        }
    }
}

/// `peerbuild du` and `peerbuild prune`.
extension ClusterService {
    func diskUsage(
        request: Peerbuild_V1_ClusterUsageRequest, response: RPCWriter<Peerbuild_V1_NodeUsage>, context: ServerContext
    ) async throws {
        try RPCError.validatingFilter { try UsageFilter(request.filter) }
        let scope = try context.selectedScope(request.scope)
        try await send(.list(filters: request.filter, scope: scope), at: request.nodes, response)
    }

    func prune(
        request: Peerbuild_V1_ClusterPruneRequest, response: RPCWriter<Peerbuild_V1_NodeUsage>, context: ServerContext
    ) async throws {
        var policy = UsageMessage.policy(request.prune)
        policy.scope = try context.selectedScope(request.scope)
        try RPCError.validatingFilter { try UsageFilter(policy.filters) }
        try await send(.prune(policy), at: request.nodes, response)
    }

    private func send(
        _ request: UsageRequest, at nodes: [String], _ response: RPCWriter<Peerbuild_V1_NodeUsage>
    ) async throws {
        try await Self.failing(with: .notFound) {
            try await cluster.usage(request, at: nodes) { try await response.write(Self.message($1, of: $0)) }
        }
    }

    private static func message(_ update: UsageEvent, of node: String) -> Peerbuild_V1_NodeUsage {
        .with {
            $0.node = node
            switch update {
            case .record(let usage): $0.record = UsageMessage.record(usage)
            case .done(let disk):
                $0.done.free = disk.free
                $0.done.total = disk.total
            case .failed(let reason): $0.error = reason
            case .absent(let reason): $0.absence = reason
            }
        }
    }
}

extension ServerContext {
    /// Returns the scope that `--scope` names, by default the client's; only an administrator may leave that.
    func selectedScope(_ text: String) throws -> CacheScope {
        let client = try self.client
        guard let scope = text.isEmpty ? client.scope : CacheScope(text == "/" ? "" : text) else {
            throw RPCError(code: .invalidArgument, message: "--scope must be / or \(CacheScope.syntax)")
        }
        guard try viewer.mayAccess(scope) else {
            throw RPCError(
                code: .permissionDenied,
                message:
                    "permission denied: \(scope) is outside the client's scope; use \(client.scope) or a descendant")
        }
        return scope
    }
}
