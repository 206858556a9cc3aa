internal import FoundationEssentials
internal import GRPCCore
internal import GRPCTransport
internal import Interfaces
internal import LLB
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Secrets, credentials, SSH agents, exporters and uploads.
extension TunneledSession {
    /// The codes of a client that does not implement a call, which is not a failure of the build.
    private static let withoutService: [RPCError.Code] = [.unimplemented, .unavailable]
    /// A registry chooses its token servers, and a build uses few.
    private static let unreachableRealmsMax: Int = 64

    /// Makes a unary call with a timeout.
    private func answer<Request: SwiftProtobuf.Message, Response: SwiftProtobuf.Message>(
        _ method: MethodDescriptor, _ request: Request, for what: String, within timeout: Duration = responseTimeout
    ) async throws -> Response {
        try await withTimeout(timeout, orThrow: SessionError.timedOut(what, after: timeout)) {
            try await self.call(method, request)
        }
    }

    func secret(_ id: String) async throws -> [UInt8]? {
        try await translatingErrors(returning: nil, for: [.notFound, .unimplemented]) {
            let answer: Moby_Buildkit_Secrets_V1_GetSecretResponse = try await answer(
                Moby_Buildkit_Secrets_V1_Secrets.Method.GetSecret.descriptor,
                Moby_Buildkit_Secrets_V1_GetSecretRequest.with { $0.id = id }, for: "the secret \(id)")
            guard answer.data.count <= Self.secretBytesMax else {
                throw SessionError(
                    "secret \(id) has \(answer.data.count) bytes; at most \(Self.secretBytesMax) are allowed")
            }
            return Array(answer.data)
        }
    }

    func pin(_ name: String, to value: String) async throws -> String {
        let method = MethodDescriptor(fullyQualifiedService: ClientTraits.pinService, method: "Pin")
        guard serves("/" + method.fullyQualifiedMethod) else { return value }
        // A URL may contain credentials.
        let key = Digest.of(name.utf8)
        if let known = pins.withLock({ $0[key] }) { return known }
        let pinned: Google_Protobuf_StringValue = try await translatingErrors {
            try await answer(method, Google_Protobuf_StringValue("\(key.hex) \(value)"), for: "a pinned source")
        }
        guard pinned.value.utf8.count == value.utf8.count else {
            throw SessionError("the client has sent an invalid pin")
        }
        pins.withLock { $0[key] = pinned.value }
        return pinned.value
    }

    func confirmPresence() async throws {
        // A client without the service has answered too.
        try await translatingErrors(returning: (), for: [.unimplemented]) {
            let _: Grpc_Health_V1_HealthCheckResponse = try await answer(
                Grpc_Health_V1_Health.Method.Check.descriptor, Grpc_Health_V1_HealthCheckRequest(),
                for: "the response to a health check")
        }
    }

    func credentials(forHost host: String) async throws -> RegistryCredentials? {
        try await recentCredentials.answer(for: host) { try await askForCredentials(host) }
    }

    private func askForCredentials(_ host: String) async throws -> RegistryCredentials? {
        guard serves("/moby.filesync.v1.Auth/Credentials") else { return nil }
        return try await translatingErrors(returning: nil, for: [.unimplemented]) {
            let answer: Moby_Filesync_V1_CredentialsResponse = try await answer(
                Moby_Filesync_V1_Auth.Method.Credentials.descriptor,
                Moby_Filesync_V1_CredentialsRequest.with { $0.host = host }, for: "the credentials for \(host)")
            guard !answer.username.isEmpty || !answer.secret.isEmpty else { return nil }
            return RegistryCredentials(username: answer.username, secret: answer.secret)
        }
    }

    func loginFingerprint(forHost host: String) async throws -> Digest? {
        guard let key = try await tokenAuthority(forHost: host) else {
            return try await credentials(forHost: host)?.fingerprint(forHost: host)
        }
        return key == TokenAuthority.anonymousKey ? nil : key
    }

    /// Returns the client's key for a host; nil if it fetches no tokens, as with `BUILDKIT_NO_CLIENT_TOKEN`.
    private func tokenAuthority(forHost host: String) async throws -> Digest? {
        try await recentAuthorities.answer(for: host) { try await askForTokenAuthority(host) }
    }

    private func askForTokenAuthority(_ host: String) async throws -> Digest? {
        guard serves("/moby.filesync.v1.Auth/GetTokenAuthority") else { return nil }
        return try await translatingErrors(returning: nil, for: Self.withoutService) {
            let message: Moby_Filesync_V1_GetTokenAuthorityRequest = .with {
                $0.host = host
                $0.salt = Data(TokenAuthority.salt)
            }
            let answer: Moby_Filesync_V1_GetTokenAuthorityResponse = try await answer(
                Moby_Filesync_V1_Auth.Method.GetTokenAuthority.descriptor, message, for: "the login for \(host)")
            return Digest(bytes: Array(answer.publicKey))
        }
    }

    func registryToken(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        guard !unreachableRealms.withLock({ $0.contains(request.realm) }) || !request.needsLogin else { return nil }
        guard let key = try await tokenAuthority(forHost: request.host) else { return nil }
        let login: Digest? = key == TokenAuthority.anonymousKey ? nil : key
        guard login != nil || !request.needsLogin else { return nil }
        let message: Moby_Filesync_V1_FetchTokenRequest = .with {
            $0.clientID = "peerbuild"
            $0.host = request.host
            $0.realm = request.realm
            $0.service = request.service
            $0.scopes = request.scopes
        }
        return try await translatingErrors(returning: nil, for: Self.withoutService) { () -> RegistryToken? in
            do {
                let answer: Moby_Filesync_V1_FetchTokenResponse = try await answer(
                    Moby_Filesync_V1_Auth.Method.FetchToken.descriptor, message, for: "a token for \(request.host)")
                var token: RegistryToken = RegistryToken(text: answer.token, lifetimeSeconds: answer.expiresIn)
                token.login = login
                return token
            } catch let error as RPCError where request.needsLogin && Self.isConnectionFailure(error) {
                unreachableRealms.withLock { if $0.count < Self.unreachableRealmsMax { $0.insert(request.realm) } }
                return nil
            }
        }
    }

    /// Whether a client has got no response from a token server, which is the only reason to ask for its password.
    ///
    /// BuildKit's clients give all errors one code. Go words those of a connection as `Post "URL": CAUSE`.
    private static func isConnectionFailure(_ error: RPCError) -> Bool {
        error.code == .unavailable || error.message.contains(/\b(Get|Post) "http/)
    }

    func hasSSHAgent(_ id: String) async throws -> Bool {
        guard serves("/moby.sshforward.v1.SSH/CheckAgent") else { return false }
        do {
            let _: Moby_Sshforward_V1_CheckAgentResponse = try await answer(
                Moby_Sshforward_V1_SSH.Method.CheckAgent.descriptor,
                Moby_Sshforward_V1_CheckAgentRequest.with { $0.id = id }, for: "the SSH agent \(id)")
            return true
        } catch is RPCError {
            // Any error from the client means that it does not expose the agent; a lost client is still an error.
            if case let error as SessionError = translated(CancellationError()) { throw error }
            return false
        }
    }

    func connectSSHAgent(_ id: String) async throws -> any ByteDuplex {
        let connection = SSHAgentConnection()
        runInBackground { [self] in await connection.run(agent: id, on: self) }
        return connection
    }

    func findExporters(metadata: [String: [UInt8]], references: [String]) async throws -> [ExporterRequest] {
        try await translatingErrors(returning: [], for: Self.withoutService) {
            // No timeout, because the client may read the whole result first. A lost client ends the session.
            let answer: Moby_Exporter_V1_FindExportersResponse = try await call(
                Moby_Exporter_V1_Exporter.Method.FindExporters.descriptor,
                Moby_Exporter_V1_FindExportersRequest.with {
                    $0.metadata = metadata.mapValues { Data($0) }
                    $0.refs = references
                })
            return answer.exporters.map { ExporterRequest(type: ExporterType($0.type), attributes: $0.attrs) }
        }
    }

    func finishExport(_ response: [String: String]) async throws {
        // Most clients only choose exporters.
        try await translatingErrors(returning: (), for: Self.withoutService) {
            let _: Moby_Exporter_V1_FinalizeExportResponse = try await call(
                Moby_Exporter_V1_Exporter.Method.FinalizeExport.descriptor,
                Moby_Exporter_V1_FinalizeExportRequest.with { $0.exporterResponse = response })
        }
    }

    func openUpload(path: String, _ body: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        try await translatingErrors {
            try await DuplexCall<Moby_Upload_V1_BytesMessage, Moby_Upload_V1_BytesMessage>.run(
                Moby_Upload_V1_Upload.Method.Pull.descriptor, on: self,
                metadata: ["urlpath": .string(path), "urlhost": "buildkit-session"]
            ) { call in
                while let message = try await call.receive() { try await body(Array(message.data)) }
            }
        }
    }
}

/// The client's source policy service.
extension TunneledSession {
    private typealias Service = Moby_Buildkit_V1_Sourcepolicy_Policysession_PolicyVerifier
    private typealias Request = Moby_Buildkit_V1_Sourcepolicy_Policysession_CheckPolicyRequest
    private typealias Answer = Moby_Buildkit_V1_Sourcepolicy_Policysession_CheckPolicyResponse

    /// The timeout for one decision; a policy may fetch keys and look signatures up in public logs.
    static let policyTimeout = Duration.seconds(180)

    func checkPolicy(
        of source: Pb_SourceOp, platform: Platform?, known: ResolvedSource?
    ) async throws -> PolicyDecision {
        let request = Request.with {
            if let platform { $0.platform = WorkerMessage.platform(platform) }
            $0.source = known.map(SourceMetaMessage.response) ?? .with { $0.source = source }
        }
        let answer: Answer = try await translatingErrors {
            try await self.answer(
                Service.Method.CheckPolicy.descriptor, request, for: "the policy decision about \(source.identifier)",
                within: Self.policyTimeout)
        }
        switch answer.result {
        case .request(let request):
            return .needsMetadata(try SourceMetaMessage.query(request))
        case .decision(let decision):
            switch decision.action {
            case .allow: return .allow
            case .convert:
                guard decision.hasUpdate else { throw SessionError("convert action requires updated source") }
                return .convert(decision.update)
            case .deny: return .deny(action: "DENY", messages: decision.denyMessages.map(\.message))
            case .UNRECOGNIZED(let number):
                return .deny(action: "\(number)", messages: decision.denyMessages.map(\.message))
            }
        case nil: throw SessionError("no decision in policy response")
        }
    }
}
