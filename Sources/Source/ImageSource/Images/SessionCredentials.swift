package import Interfaces
internal import Registry

/// Registry logins of the client whose build it is; anonymous when no client is behind it.
package struct SessionCredentials: CredentialSource {
    private let services: (any StepSession)?

    package init(_ session: (any StepSession)?) { services = session }

    package var session: (any AnyObject & Sendable)? { services }

    package func credentials(forHost host: String) async throws -> RegistryCredentials? {
        try await services?.credentials(forHost: host)
    }

    /// Asks the client's session.
    package func token(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        try await services?.registryToken(for: request)
    }
}
