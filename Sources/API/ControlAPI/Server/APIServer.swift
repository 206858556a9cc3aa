package import Admission
package import Authorization
package import ClusterModel
internal import GRPCCore
internal import GRPCTransport
package import Interfaces
package import Logging
internal import Synchronization

/// Serves a node's clients: BuildKit's Control, LLBBridge and session tunnel, gRPC health and `peerbuild.v1.Cluster`.
package final class APIServer: Sendable {
    /// The largest message in either direction, as in BuildKit.
    package static let messageBytesMax: Int = limits.messageBytesMax

    /// The timeout for TCP connections without a call.
    ///
    /// Unix sockets have none, because buildx's docker-container driver cannot reconnect.
    private static let idleTimeout = Duration.seconds(600)

    /// The time for which the connection of a revoked client stays open, so that its calls can end with the reason.
    private static let revocationGracePeriod = Duration.seconds(3)

    /// The limits of every connection that serves the gateway API.
    static let limits: HTTP2Limits = HTTP2Limits()

    /// The listening addresses, with their actual ports.
    package let addresses: [APIAddress]

    /// Returns the history of all nodes as a viewer of the dashboard sees it.
    package let records: @Sendable (BuildViewer) -> any DashboardHistoryReader

    private let sockets: [ListeningSocket]
    private let servers: [GRPCServer<HTTP2ServerTransport>]
    private let shutdown: ServerShutdown
    private let builds: BuildRegistry
    private let tls: CurrentTLS?
    private let requiresCertificates: Bool
    private let services: [any RegistrableRPCService]
    private let authorizer: ClientAuthorizer
    private let handshakes: HandshakeLog
    private let shares: NodeShares

    /// Binds and listens on every address.
    ///
    /// Clients can connect from now on, and are served once `run` is called.
    ///
    /// TLS applies only to TCP; the file mode controls access to a Unix socket. Without `running`, clients can attach
    /// only to this server's builds. The health service reports `NOT_SERVING` while `isJoining` returns true.
    /// `screening` returns why a client is refused on a loopback port that asks for no certificate.
    package init(
        addresses: [APIAddress], inherited: InheritedSockets = InheritedSockets(),
        tls: APITLS?, screening: (@Sendable (_ socket: Int32) -> String?)? = nil,
        roles: LiveSetting<RoleMapping> = LiveSetting(RoleMapping()),
        backend: any BuildBackend,
        history: any BuildHistory, cluster: any ClusterView, builds: BuildRegistry = BuildRegistry(),
        running: (any ClusterBuilds)? = nil,
        live: (any DashboardStream)? = nil, images: (any SavedImageBackend)? = nil,
        administration: (any ClusterAdministration)? = nil, gate: AdmissionGate = AdmissionGate(),
        telemetry: APITelemetry = APITelemetry(),
        isJoining: @escaping @Sendable () -> Bool = { false }, logger: Logger
    ) throws(APIServerError) {
        let secured = try tls.map { tls throws(APIServerError) in try CurrentTLS(tls) }
        let authorizer = ClientAuthorizer(roles: roles, cluster: cluster, node: telemetry.node, logger: logger)
        let handshakes = HandshakeLog(logger: logger, authorizer: authorizer)
        let shares = backend.shares
        let accounts: HTTP2ServerTransport.Accounts = { certificate in
            let client = certificate.map { roles.current.identity(of: $0) } ?? .unauthenticatedAdmin
            return (
                shares.account(of: client.scope, client: client.verifiedName),
                shares.share(of: .requestBytes, for: client)
            )
        }
        var sockets: [ListeningSocket] = []
        var transports: [HTTP2ServerTransport] = []
        do throws(APIServerError) {
            for address in addresses {
                let socket = try inherited.socket(at: address)
                sockets.append(socket)
                let isScreened: Bool = address.isLocal && tls?.authority == nil
                transports.append(
                    try Self.transport(
                        on: socket, secured, isScreened ? screening : nil, handshakes, authorizer, accounts))
            }
        } catch {
            for socket in sockets { socket.removeName() }
            throw error
        }
        let sessions = SessionRegistry()
        let shutdown = ServerShutdown()
        var services: [any RegistrableRPCService] = [
            ControlService(
                backend: backend, history: history, cluster: cluster, builds: builds, sessions: sessions,
                shutdown: shutdown,
                telemetry: BuildTelemetry(
                    telemetry: telemetry, cluster: cluster, authorizer: authorizer, logger: logger),
                logger: logger),
            ContentService(history: history),
            GatewayService(backend: backend, builds: builds, shutdown: shutdown),
            ClusterService(
                cluster: cluster, history: history, running: running ?? builds, backend: backend,
                authorizer: authorizer,
                requiresCertificates: tls?.authority != nil),
            BuildsService(
                history: history, local: builds, cluster: running, nodes: cluster, live: live, gate: gate,
                shutdown: shutdown,
                backend: backend, authorizer: authorizer, images: images?.index),
            AdministrationService(administration: administration, authorizer: authorizer),
            ImagesService(images: images, sessions: sessions, shutdown: shutdown, authorizer: authorizer),
        ]
        if let spans = telemetry.spans { services.append(TraceService(spans: spans)) }
        services.append(HealthService(beside: services, gate: gate, isJoining: isJoining))
        records = {
            DashboardHistory(
                history: VisibleHistory(history, to: $0), running: running ?? builds, backend: backend, cluster: cluster
            )
        }
        running?.announce(clientAddresses: sockets.map(\.address.description))
        self.builds = builds
        self.tls = secured
        requiresCertificates = tls?.authority != nil
        self.shutdown = shutdown
        self.servers = zip(transports, sockets).map { transport, socket in
            let isTCP = if case .tcp = socket.address { true } else { false }
            let authorization = AuthorizationInterceptor(
                authorizer: authorizer, requiresCertificate: isTCP && tls?.authority != nil)
            return GRPCServer(
                transport: transport, services: services,
                interceptors: [authorization, AdmissionInterceptor(gate: gate), QueryInterceptor(shares: shares)])
        }
        self.services = services
        self.authorizer = authorizer
        self.handshakes = handshakes
        self.shares = shares
        self.sockets = sockets
        self.addresses = sockets.map(\.address)
    }

    /// The registered methods, as `SERVICE/METHOD`.
    package var methods: [String] { services.methods.map(\.fullyQualifiedMethod) }

    /// Returns why a request on the HTTP port, outside `/v2/`, is denied; nil if it is allowed.
    ///
    /// `certificate` is the client's verified certificate in DER. A dashboard token in the `Authorization` header takes
    /// precedence over it. A port without TLS allows requests with neither.
    package func denial(
        ofPath path: String, needing role: Role, certificate: [UInt8]?, authorization: String?, hasTLS: Bool,
        from address: String
    ) -> String? {
        if let (text, purpose) = ClientAuthorizer.token(for: path, in: authorization) {
            guard let token = authorizer.cluster.verifyToken(text, for: purpose) else {
                handshakes.log("HTTP request denied", client: address, reason: "no valid token", denying: path)
                return "the dashboard link or sign-in is not valid for this cluster, or has ended"
            }
            return authorizer.denial(of: path, needing: role, with: token, from: address)
        }
        guard hasTLS, role != .noAccess else { return nil }
        guard let certificate, let described = tls?.context.describe(verified: certificate) else {
            // Anyone can cause this, so it is logged at the rate of failed handshakes.
            handshakes.log("HTTP request denied", client: address, reason: "no valid client certificate", denying: path)
            return "this node requires an unexpired client certificate signed by its --tlscacert"
                + (AccessRules.dashboardPaths.contains(path) ? ", or a dashboard link" : "")
        }
        return authorizer.denial(of: path, needing: role, by: authorizer.roles.identity(of: described), from: address)
    }

    /// Whether a request on the HTTP port is for builds or images, and has no token by which it could be judged.
    package func lacksToken(path: String, authorization: String?) -> Bool {
        guard let role = AccessRules.role(forPath: path), role > .metrics else { return false }
        return ClientAuthorizer.token(for: path, in: authorization) == nil
    }

    /// Returns the builds that an allowed request on the HTTP port may see.
    ///
    /// Where the client API requires certificates, a request without credentials sees only the root scope's builds.
    package func viewer(
        ofPath path: String, certificate: [UInt8]?, authorization: String? = nil, from address: String
    ) -> BuildViewer {
        if let identity = identity(path, certificate, authorization) {
            return authorizer.viewer(identity, of: path, from: address)
        }
        guard requiresCertificates else { return .unrestricted }
        return authorizer.viewer(.anonymous, of: path, from: address, includesDescendants: false)
    }

    /// Decides a request below `/v2/`, with or without TLS, and records a denial.
    ///
    /// `repository` is nil for `/v2/` itself. A pull token in the `Authorization` header takes precedence over a
    /// certificate. Where the client API requires no certificates, a request with neither reads the root scope.
    package func pullAccess(
        path: String, repository: String?, certificate: [UInt8]?, authorization: String?, from address: String
    ) -> PullAccess {
        if let password = ClientAuthorizer.password(in: authorization) {
            guard let token = authorizer.cluster.verifyToken(password, for: .pull) else {
                handshakes.log("HTTP request denied", client: address, reason: "no valid pull token", denying: path)
                return .unauthorized(
                    "the password is not a valid pull token of this cluster; get one with `peerbuild image token`")
            }
            return authorizer.access(to: path, in: repository, with: token, from: address)
        }
        guard requiresCertificates else { return .allowed(.root) }
        guard let certificate, let described = tls?.context.describe(verified: certificate) else {
            // Not recorded, because every client begins with a request without credentials.
            return .unauthorized("log in with the output of `peerbuild image token` as the password")
        }
        return authorizer.access(to: path, by: authorizer.roles.identity(of: described), from: address)
    }

    /// Whether the client of a request below `/v2/` is revoked; the arguments are those of `pullAccess`.
    package func isRevoked(path: String, certificate: [UInt8]?, authorization: String?) -> Bool {
        identity(path, certificate, authorization).map {
            $0 != .unauthenticatedAdmin && authorizer.cluster.isRevoked($0.name)
        } ?? false
    }

    /// Returns whom a request on the HTTP port is charged to; nil if it has neither a valid token nor a certificate.
    package func account(path: String, certificate: [UInt8]?, authorization: String?) -> Account? {
        (identity(path, certificate, authorization) ?? identity(path, certificate, nil)).map {
            shares.account(of: $0.scope, client: $0.verifiedName)
        }
    }

    private func identity(_ path: String, _ certificate: [UInt8]?, _ authorization: String?) -> ClientIdentity? {
        guard let (text, purpose) = ClientAuthorizer.token(for: path, in: authorization) else {
            return certificate.flatMap { tls?.context.describe(verified: $0) }.map(authorizer.roles.identity(of:))
        }
        return authorizer.cluster.verifyToken(text, for: purpose)?.identity
    }

    /// Reads the TLS files again for new connections; established ones are not affected.
    ///
    /// - Throws: `APIServerError` if a file cannot be used; the previous certificates stay in use.
    package func reloadTLS() throws(APIServerError) { try tls?.reload() }

    /// The Unix time at which the certificate in use expires; nil without TLS.
    package var certificateExpiry: Int? { tls?.context.expiry }

    /// Serves until the task is cancelled, or `stop` was called and the calls or the grace period have ended.
    package func run() async throws {
        defer { for socket in sockets { socket.removeName() } }
        try await withThrowingTaskGroup(of: Finished.self) { group in
            for (server, address) in zip(servers, addresses) {
                group.addTask {
                    do { try await server.serve() } catch {
                        if !Task.isCancelled { throw APIServerError.stopped(address, reason: "\(error)") }
                    }
                    return .server
                }
            }
            group.addTask {
                await self.builds.run()
                return .registry
            }
            group.addTask {
                guard let grace = try? await self.shutdown.grace else { return .grace }
                for server in self.servers { server.beginGracefulShutdown() }
                try? await Task.sleep(for: grace)
                return .grace
            }
            // A stopped server ends with its last call; the end of the grace period cancels the rest.
            var serving = servers.count
            while serving > 0, let finished = try await group.next() {
                switch finished {
                case .server: serving -= 1
                case .grace: serving = 0
                case .registry: break
                }
            }
            group.cancelAll()
        }
    }

    /// The child task of `run` that ended.
    private enum Finished {
        case server
        case grace
        case registry
    }

    /// Stops accepting connections, and ends `run` when the calls in progress are done, or after `grace` at the latest.
    package func stop(grace: Duration) { shutdown.begin(grace: grace) }

    /// The socket belongs to the transport, which closes it.
    private static func transport(
        on socket: ListeningSocket, _ tls: CurrentTLS?, _ screening: HTTP2ServerTransport.Screening?,
        _ handshakes: HandshakeLog, _ authorizer: ClientAuthorizer,
        _ accounts: @escaping HTTP2ServerTransport.Accounts
    ) throws(APIServerError) -> HTTP2ServerTransport {
        let isTCP = if case .tcp = socket.address { true } else { false }
        var limits = Self.limits
        if isTCP { limits.idleTimeout = idleTimeout }
        var provider: HTTP2ServerTransport.TLSProvider?
        if isTCP, let tls { provider = { tls.context } }
        do throws(SocketError) {
            return try HTTP2ServerTransport(
                listening: socket.descriptor, isShared: socket.isInherited, tls: provider, limits: limits,
                lifetime: { certificate in
                    try await authorizer.cluster.waitUntilRevoked(authorizer.roles.identity(of: certificate).name)
                    try await Task.sleep(for: revocationGracePeriod)
                },
                screening: isTCP ? screening : nil, accounts: accounts,
                observer: { event, client, reason in
                    let isDenial = event == HTTP2ServerTransport.handshakeFailure
                    handshakes.log(event, client: client, reason: reason, denying: isDenial ? "TLS" : nil)
                })
        } catch {
            throw .cannotListen(socket.address, call: error.call, reason: error.reason)
        }
    }
}

/// An error that prevents a node from serving clients.
package enum APIServerError: Error, Hashable, Sendable, CustomStringConvertible {
    case badAddress(String, reason: String)
    case exposed(APIAddress)
    case inUse(APIAddress)
    case cannotListen(APIAddress, call: String, reason: String)
    case unreadableTLSFile(option: String, path: String, reason: String)
    case stopped(APIAddress, reason: String)

    package var description: String {
        switch self {
        case .badAddress(let text, let reason): "address '\(text)' is not valid: \(reason)"
        case .exposed(let address):
            """
            \(address) can be reached by other machines and would accept builds from anyone; give --tlscacert, --tlscert \
            and --tlskey, or --insecure if the network is trusted
            """
        case .inUse(let address): "\(address) is in use by another process; stop that one or choose another --addr"
        case .cannotListen(let address, let call, let reason): "cannot listen on \(address): \(call): \(reason)"
        case .unreadableTLSFile(let option, let path, let reason): "\(option) '\(path)': \(reason)"
        case .stopped(let address, let reason): "serving \(address) ended: \(reason)"
        }
    }
}

/// Logs failed TLS handshakes and dropped connections of clients, each reason at most once a minute.
final class HandshakeLog: Sendable {
    private static let logInterval = Duration.seconds(60)

    private let logger: Logger
    private let authorizer: ClientAuthorizer
    /// Bounded, because OpenSSL and the kernel have a fixed set of reasons.
    private let reasons = Mutex<[String: (logged: ContinuousClock.Instant, suppressed: Int)]>([:])

    init(logger: Logger, authorizer: ClientAuthorizer) {
        self.logger = logger
        self.authorizer = authorizer
    }

    /// With `method`, it also writes an audit record.
    func log(_ event: String, client: String, reason: String, denying method: String?) {
        let suppressed = reasons.withLock { reasons -> Int? in
            if let last = reasons[reason], .now < last.logged + Self.logInterval {
                reasons[reason]?.suppressed += 1
                return nil
            }
            return reasons.updateValue((.now, 0), forKey: reason)?.suppressed ?? 0
        }
        guard let suppressed else { return }
        logger.warning(
            "\(event)",
            metadata: ["client": "\(client)", "reason": "\(reason)", "suppressed": "\(suppressed)"])
        if let method { authorizer.audit("denied", method, by: .anonymous, from: client, level: .warning) }
    }
}
