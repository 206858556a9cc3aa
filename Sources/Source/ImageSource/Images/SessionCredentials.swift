package import ClusterModel
package import Interfaces
internal import Registry

/// The registry credentials of a build's client; anonymous if the build has no session.
package struct SessionCredentials: CredentialSource {
    private let services: (any StepSession)?
    package let scope: CacheScope
    package let egress: [EgressRules]

    package init(_ session: (any StepSession)?, scope: CacheScope, egress: [EgressRules] = []) {
        services = session
        self.scope = scope
        self.egress = egress
    }

    /// Creates the credentials of a build; without one, they have the root scope.
    package init(_ session: (any StepSession)?, of build: BuildIdentity?) {
        self.init(session, scope: build?.scope ?? .root, egress: build?.egress ?? [])
    }

    package var session: (any AnyObject & Sendable)? { services }

    package func credentials(forHost host: String) async throws -> RegistryCredentials? {
        try await services?.credentials(forHost: host)
    }

    package func token(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        try await services?.registryToken(for: request)
    }
}
