internal import Authorization
internal import ClusterModel
internal import FoundationEssentials
internal import GRPCCore
internal import GRPCTransport
internal import Interfaces
internal import Logging
internal import Protos
internal import Synchronization

/// Enforces `AccessRules` for gRPC calls and HTTP requests, and writes the audit log.
struct ClientAuthorizer: Sendable {
    private let liveRoles: LiveSetting<RoleMapping>
    var roles: RoleMapping { liveRoles.current }
    /// Knows the revoked identities.
    let cluster: any ClusterView
    /// The node's name, or empty.
    private let node: String
    private var logger: Logger

    init(roles: LiveSetting<RoleMapping>, cluster: any ClusterView, node: String, logger: Logger) {
        self.cluster = cluster
        self.node = node
        liveRoles = roles
        self.logger = logger
        // Audit records are written at every log level.
        self.logger.logLevel = .notice
    }

    /// Returns why the request is denied, after recording that; nil if it is allowed.
    ///
    /// An expired identity can only finish its builds, on a connection that `isBuilding`.
    func denial(
        of method: String, needing role: Role?, by identity: ClientIdentity, from address: String,
        isBuilding: Bool = false
    ) -> String? {
        let finishesBuild = isBuilding && role != .admin && AccessRules.mayFinishBuild(method)
        let isRevoked = identity != .unauthenticatedAdmin && cluster.isRevoked(identity.name)
        let now = Int(Date().timeIntervalSince1970)
        let denial =
            isRevoked
            ? identity.revocation : identity.denial(of: method, needing: role, at: now, finishesBuild: finishesBuild)
        guard let denial else { return nil }
        audit("denied", method, by: identity, from: address, level: .warning)
        // The rules of nodes can differ, and a load balancer hides which one has answered.
        return node.isEmpty ? denial : "\(denial) (node \(node))"
    }

    /// Returns the builds that a client sees in one request, which gets at most one audit record of a denial.
    func viewer(
        _ identity: ClientIdentity, of method: String, from address: String, includesDescendants: Bool = true
    ) -> BuildViewer {
        let isAudited = Atomic(false)
        return BuildViewer(
            identity.visibleScope, otherScopes: identity.otherScopes, includesDescendants: includesDescendants
        ) {
            guard !isAudited.exchange(true, ordering: .relaxed) else { return }
            audit("denied", method, by: identity, from: address, level: .warning)
        }
    }

    /// Writes an audit record; `target` is what the call applies to, with a client's texts escaped.
    func audit(
        _ outcome: String, _ method: String, by identity: ClientIdentity, from address: String, target: String? = nil,
        level: Logger.Level = .notice
    ) {
        var logger = logger
        logger[metadataKey: "target"] = target.map { .string($0) }
        logger.log(
            level: level, "audit",
            metadata: [
                "identity": .string(ClientIdentity.escaped(identity.name)), "role": .string(identity.role.rawValue),
                "remote": .string(address), "method": .string(ClientIdentity.escaped(method)),
                "outcome": .string(outcome), "scope": .string(identity.scope.description),
            ])
    }

    /// Writes an audit record with the method, the client and the address of a call.
    func audit(_ outcome: String, in context: ServerContext, target: String) throws {
        let client: ClientIdentity = try context.client
        audit(outcome, context.descriptor.fullyQualifiedMethod, by: client, from: context.callerName, target: target)
    }
}

/// Authorizes each call on one listener, before any other interceptor or handler sees it.
struct AuthorizationInterceptor: ServerInterceptor {
    private typealias HistoryUpdate = Moby_Buildkit_V1_UpdateBuildHistoryRequest

    let authorizer: ClientAuthorizer
    /// Whether the listener verifies client certificates; otherwise all of its clients are administrators.
    let requiresCertificate: Bool

    func intercept<Input: Sendable, Output: Sendable>(
        request: StreamingServerRequest<Input>, context: ServerContext,
        next:
            @concurrent @Sendable (StreamingServerRequest<Input>, ServerContext) async throws ->
            StreamingServerResponse<Output>
    ) async throws -> StreamingServerResponse<Output> {
        var connection = context.transportSpecific as? CallerConnection
        let address: String = context.callerName
        let method = context.descriptor.fullyQualifiedMethod
        // The health service reports itself that the node is joining.
        if requiresCertificate, context.descriptor.service.fullyQualifiedService != "grpc.health.v1.Health",
            let refusal = await authorizer.cluster.waitForRevocations()
        {
            throw RPCError(code: .unavailable, message: refusal)
        }
        if AccessRules.usingResults.contains(method), let refusal = await authorizer.cluster.waitAfterRestart() {
            throw RPCError(code: .unavailable, message: refusal)
        }
        // After the waits above, in which a starting node gets the roles in the cluster's settings.
        let certified = connection?.certificate.map { authorizer.roles.identity(of: $0) }
        let identity: ClientIdentity = requiresCertificate ? certified ?? .anonymous : .unauthenticatedAdmin
        var (request, role) = (request, AccessRules.role(forMethod: method))
        var target: String?
        if Input.self == HistoryUpdate.self, identity.role >= AccessRules.finalizeHistory {
            let single = try await ServerRequest(stream: request)
            target = (single.message as? HistoryUpdate).map {
                ($0.delete ? "delete:" : $0.pinned ? "pin:" : "unpin:") + ClientIdentity.escaped($0.ref)
            }
            if let update = single.message as? HistoryUpdate, update.finalize, !update.delete {
                role = AccessRules.finalizeHistory
            }
            request = StreamingServerRequest(single: single)
        }
        let isLimited = !identity.scope.isRoot && AccessRules.limitedToScope.contains(method)
        let changesHistory = Input.self == HistoryUpdate.self && role != AccessRules.finalizeHistory
        let authorize: @Sendable () throws -> Void = { [role, connection] in
            let isBuilding = !isLimited && !changesHistory && connection?.isBuilding == true
            if let denial = authorizer.denial(
                of: method, needing: isLimited ? .build : role, by: identity, from: address, isBuilding: isBuilding)
            {
                throw RPCError(code: .permissionDenied, message: denial)
            }
        }
        try authorize()
        var context = context
        connection?.identity = identity
        connection?.viewer = authorizer.viewer(identity, of: method, from: address)
        context.transportSpecific = connection
        let builds = method == AccessRules.solve ? connection : nil
        builds?.add(builds: 1)
        defer { builds?.add(builds: -1) }
        if requiresCertificate, role == .read {
            // A stream of logs or records must end when its client is revoked.
            var contents = try await next(request, context).accepted.get()
            contents.producer = { [produce = contents.producer] in
                try await produce(RPCWriter(wrapping: AuthorizedWriter(base: $0, authorize: authorize)))
            }
            return StreamingServerResponse(accepted: .success(contents))
        }
        guard role == .admin || changesHistory else { return try await next(request, context) }

        let audit: @Sendable (String) -> Void = { [target] in
            authorizer.audit($0, method, by: identity, from: address, target: target)
        }
        // Also recorded before the call, which may take long or stop the node.
        audit("allowed")
        do {
            var contents = try await next(request, context).accepted.get()
            contents.producer = { [produce = contents.producer] writer in
                do {
                    let trailers = try await produce(writer)
                    audit("succeeded")
                    return trailers
                } catch {
                    audit("failed")
                    throw error
                }
            }
            return StreamingServerResponse(accepted: .success(contents))
        } catch {
            audit("failed")
            throw error
        }
    }
}

/// Authorizes a call again before each message of its response.
private struct AuthorizedWriter<Element: Sendable>: RPCWriterProtocol {
    let base: RPCWriter<Element>
    let authorize: @Sendable () throws -> Void

    func write(_ element: Element) async throws {
        try authorize()
        try await base.write(element)
    }

    func write(contentsOf elements: some Sequence<Element>) async throws {
        for element in elements { try await write(element) }
    }
}

extension ServerContext {
    /// The client that `AuthorizationInterceptor` has authorized.
    ///
    /// - Throws: `PermissionDenied` for a call that did not pass the interceptor.
    var client: ClientIdentity {
        get throws(RPCError) {
            guard let identity = (transportSpecific as? CallerConnection)?.identity else {
                throw RPCError(code: .permissionDenied, message: "the call was not authorized; report this as a bug")
            }
            return identity
        }
    }

    /// The client's address; for a Unix socket, its user and process.
    var callerName: String {
        (remotePeer == "unix" ? (transportSpecific as? CallerConnection)?.caller : nil) ?? remotePeer
    }

    /// Whether the client has connected from another machine, given a peer such as `unix` or `ipv4:127.0.0.1:50000`.
    var isRemote: Bool { PeerAddress(peerName: remotePeer).map { !$0.isLoopback } ?? false }

    /// The builds that `client` may see.
    var viewer: BuildViewer {
        get throws(RPCError) {
            let scope = try client.visibleScope
            return (transportSpecific as? CallerConnection)?.viewer ?? BuildViewer(scope)
        }
    }
}
