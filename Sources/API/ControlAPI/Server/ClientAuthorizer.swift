internal import Authorization
internal import ClusterModel
internal import FoundationEssentials
internal import GRPCCore
internal import GRPCTransport
internal import Logging
internal import Protos
internal import Synchronization

/// Enforces `AccessRules` for gRPC calls and HTTP requests, and writes the audit log.
struct ClientAuthorizer: Sendable {
    let roles: RoleMapping
    private var logger: Logger

    init(roles: RoleMapping, logger: Logger) {
        self.roles = roles
        self.logger = logger
        // Audit records are written at every log level.
        self.logger.logLevel = .notice
    }

    /// Returns why the request is denied, after recording that; nil if it is allowed.
    func denial(of method: String, needing role: Role?, by identity: ClientIdentity, from address: String) -> String? {
        let denial = identity.denial(of: method, needing: role, at: Int(Date().timeIntervalSince1970))
        if denial != nil { audit("denied", method, by: identity, from: address, level: .warning) }
        return denial
    }

    /// Returns the builds that a client sees in one request, which gets at most one audit record of a denial.
    func viewer(
        _ identity: ClientIdentity, of method: String, from address: String, includesDescendants: Bool = true
    ) -> BuildViewer {
        let isAudited = Atomic(false)
        return BuildViewer(identity.visibleScope, includesDescendants: includesDescendants) {
            guard !isAudited.exchange(true, ordering: .relaxed) else { return }
            audit("denied", method, by: identity, from: address, level: .warning)
        }
    }

    func audit(
        _ outcome: String, _ method: String, by identity: ClientIdentity, from address: String,
        level: Logger.Level = .notice
    ) {
        logger.log(
            level: level, "audit",
            metadata: [
                "identity": .string(ClientIdentity.escaped(identity.name)), "role": .string(identity.role.rawValue),
                "remote": .string(address), "method": .string(ClientIdentity.escaped(method)),
                "outcome": .string(outcome), "scope": .string(identity.scope.description),
            ])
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
        let certified = connection?.certificate.map { authorizer.roles.identity(of: $0) }
        let identity: ClientIdentity = requiresCertificate ? certified ?? .anonymous : .unauthenticatedAdmin
        // For a Unix socket, the caller is a user and a process.
        let address = (context.remotePeer == "unix" ? connection?.caller : nil) ?? context.remotePeer
        let method = context.descriptor.fullyQualifiedMethod
        var (request, role) = (request, AccessRules.role(forMethod: method))
        if Input.self == HistoryUpdate.self, identity.role >= AccessRules.finalizeHistory {
            let single = try await ServerRequest(stream: request)
            if let update = single.message as? HistoryUpdate, update.finalize, !update.delete {
                role = AccessRules.finalizeHistory
            }
            request = StreamingServerRequest(single: single)
        }
        let isLimited = !identity.scope.isRoot && AccessRules.limitedToScope.contains(method)
        if let denial = authorizer.denial(of: method, needing: isLimited ? .build : role, by: identity, from: address) {
            throw RPCError(code: .permissionDenied, message: denial)
        }
        var context = context
        connection?.identity = identity
        connection?.viewer = authorizer.viewer(identity, of: method, from: address)
        context.transportSpecific = connection
        let changesHistory = Input.self == HistoryUpdate.self && role != AccessRules.finalizeHistory
        guard role == .admin || changesHistory else { return try await next(request, context) }

        let audit: @Sendable (String) -> Void = { authorizer.audit($0, method, by: identity, from: address) }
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

    /// The builds that `client` may see.
    var viewer: BuildViewer {
        get throws(RPCError) {
            let scope = try client.visibleScope
            return (transportSpecific as? CallerConnection)?.viewer ?? BuildViewer(scope)
        }
    }
}
