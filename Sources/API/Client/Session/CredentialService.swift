internal import GRPCCore
internal import Protos

/// Provides registry credentials to the node that pulls or pushes (`Auth.Credentials`).
///
/// The node performs the token exchange. `FetchToken` only returns a configured `registrytoken`.
struct CredentialService: Moby_Filesync_V1_Auth.SimpleServiceProtocol {
    let config: DockerConfig

    func credentials(
        request: Moby_Filesync_V1_CredentialsRequest, context: ServerContext
    ) async throws -> Moby_Filesync_V1_CredentialsResponse {
        var response = Moby_Filesync_V1_CredentialsResponse()
        do throws(DockerConfigError) {
            guard let credentials = try await config.credentials(forHost: request.host) else { return response }
            response.username = credentials.username
            response.secret = credentials.secret
        } catch {
            throw RPCError(code: .unknown, message: error.description)
        }
        return response
    }

    func fetchToken(
        request: Moby_Filesync_V1_FetchTokenRequest, context: ServerContext
    ) async throws -> Moby_Filesync_V1_FetchTokenResponse {
        guard let token = config.registryToken(forHost: request.host) else { throw Self.unimplemented }
        var response = Moby_Filesync_V1_FetchTokenResponse()
        response.token = token
        return response
    }

    func getTokenAuthority(
        request: Moby_Filesync_V1_GetTokenAuthorityRequest, context: ServerContext
    ) async throws -> Moby_Filesync_V1_GetTokenAuthorityResponse { throw Self.unimplemented }

    func verifyTokenAuthority(
        request: Moby_Filesync_V1_VerifyTokenAuthorityRequest, context: ServerContext
    ) async throws -> Moby_Filesync_V1_VerifyTokenAuthorityResponse { throw Self.unimplemented }

    private static var unimplemented: RPCError {
        RPCError(code: .unimplemented, message: "this client provides credentials, not tokens")
    }
}
