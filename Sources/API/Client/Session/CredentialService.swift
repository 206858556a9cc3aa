internal import Foundation
internal import GRPCCore
internal import Interfaces
internal import OCI
internal import Protos
internal import Registry
internal import SwiftProtobuf

/// Provides registry tokens to the node that pulls or pushes, and credentials where no token will do.
struct CredentialService: Moby_Filesync_V1_Auth.SimpleServiceProtocol {
    static let methods: [String] = ["Credentials", "FetchToken", "GetTokenAuthority"].map {
        "/moby.filesync.v1.Auth/" + $0
    }

    let config: DockerConfig
    /// The only host whose login the node may use; nil for all.
    var onlyHost: String?
    /// Whether any certificate of a token server is accepted.
    var isInsecure: Bool = false
    let logins: LoginCache = LoginCache()

    private func login(forHost host: String) async throws -> RegistryCredentials? {
        guard serves(host) else { return nil }
        do {
            return try await logins.credentials(forHost: host, in: config)
        } catch let error as DockerConfigError {
            throw RPCError(code: .unknown, message: error.description)
        }
    }

    private func configuredToken(forHost host: String) -> String? {
        guard serves(host), let token = config.registryToken(forHost: host), !token.isEmpty else { return nil }
        return token
    }

    private func serves(_ host: String) -> Bool {
        guard let onlyHost else { return true }
        return DockerConfig.host(of: onlyHost) == DockerConfig.host(of: host)
    }

    func credentials(
        request: Moby_Filesync_V1_CredentialsRequest, context: ServerContext
    ) async throws -> Moby_Filesync_V1_CredentialsResponse {
        guard let credentials = try await login(forHost: request.host) else { return .init() }
        return .with {
            $0.username = credentials.username
            $0.secret = credentials.secret
        }
    }

    func fetchToken(
        request: Moby_Filesync_V1_FetchTokenRequest, context: ServerContext
    ) async throws -> Moby_Filesync_V1_FetchTokenResponse {
        if let token = configuredToken(forHost: request.host) { return .with { $0.token = token } }
        guard let credentials = try await login(forHost: request.host) else {
            throw RPCError(code: .unimplemented, message: "this client has no login for \(request.host)")
        }
        let challenge: RegistryTokenRequest = RegistryTokenRequest(
            host: request.host, realm: request.realm, service: request.service, scopes: request.scopes)
        do {
            let token: RegistryToken = try await ClientTokens.fetch(
                challenge, with: credentials, isInsecure: isInsecure)
            return .with {
                $0.token = token.text
                $0.expiresIn = token.lifetimeSeconds
            }
        } catch ClientTokens.Failure.unreachable(let reason) {
            throw RPCError(code: .unavailable, message: reason)
        } catch ClientTokens.Failure.refused(let reason) {
            throw RPCError(code: .unknown, message: reason)
        }
    }

    /// Returns the login's fingerprint as the key, so that it is the same in each job that has this login.
    func getTokenAuthority(
        request: Moby_Filesync_V1_GetTokenAuthorityRequest, context: ServerContext
    ) async throws -> Moby_Filesync_V1_GetTokenAuthorityResponse {
        // buildkitd has another salt, and expects a key that can sign.
        guard Array(request.salt) == TokenAuthority.salt else { throw Self.withoutKey }
        var credentials: RegistryCredentials? = configuredToken(forHost: request.host).map {
            RegistryCredentials(username: "", secret: $0)
        }
        if credentials == nil { credentials = try await login(forHost: request.host) }
        let key: Digest? = credentials?.fingerprint(forHost: request.host) ?? TokenAuthority.anonymousKey
        return .with { $0.publicKey = Data(key?.bytes ?? []) }
    }

    func verifyTokenAuthority(
        request: Moby_Filesync_V1_VerifyTokenAuthorityRequest, context: ServerContext
    ) async throws -> Moby_Filesync_V1_VerifyTokenAuthorityResponse { throw Self.withoutKey }

    private static var withoutKey: RPCError {
        RPCError(code: .unimplemented, message: "this client has no signing key for its logins")
    }
}

extension NodeConnection {
    /// Runs `body` with the ID of a session that provides nothing but the login for one registry host.
    package func withRegistrySession<Value: Sendable>(
        _ config: DockerConfig, host: String, isInsecure: Bool, _ body: (_ id: String) async throws -> Value
    ) async throws -> Value {
        let tunnel: ClientSessionTunnel = ClientSessionTunnel(
            CredentialService(config: config, onlyHost: host, isInsecure: isInsecure))
        let (end, ending) = AsyncStream<Never>.makeStream()
        async let _: Void? = try? tunnel.run(over: self, until: end)
        defer { ending.finish() }
        return try await body(tunnel.id)
    }
}
