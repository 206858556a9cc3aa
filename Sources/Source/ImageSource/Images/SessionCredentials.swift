package import ClusterModel
package import Interfaces
package import OCI
internal import Registry

/// The registry credentials of a build's client; anonymous if the build has no session.
package struct SessionCredentials: CredentialSource {
    private let services: (any StepSession)?
    package let scope: CacheScope
    package let egress: [EgressRules]
    package let settings: SettingsID?

    package init(
        _ session: (any StepSession)?, scope: CacheScope, egress: [EgressRules] = [], settings: SettingsID? = nil
    ) {
        self.settings = settings
        services = session
        self.scope = scope
        self.egress = egress
    }

    /// Creates the credentials of a build; without one, they have the root scope.
    package init(_ session: (any StepSession)?, of build: BuildIdentity?) {
        self.init(session, scope: build?.scope ?? .root, egress: build?.egress ?? [], settings: build?.settings)
    }

    package var session: (any AnyObject & Sendable)? { services }

    package func credentials(forHost host: String) async throws -> RegistryCredentials? {
        try await services?.credentials(forHost: host)
    }

    package func loginFingerprint(forHost host: String) async throws -> Digest? {
        try await services?.loginFingerprint(forHost: host)
    }

    package func token(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        try await services?.registryToken(for: request)
    }

    package func confirmPresence() async throws { try await services?.confirmPresence() }
}

extension CredentialSource {
    /// Returns the reference with the digest to which the client has pinned its tag; nil if that is the current `digest`.
    func pinned(_ reference: Reference, at digest: Digest) async throws -> Reference? {
        guard reference.digest == nil, let session = session as? any StepSession else { return nil }
        var pinned = reference
        pinned.digest = Digest(try await session.pin("image \(reference)", to: digest.description))
        return pinned.digest == digest || pinned.digest == nil ? nil : pinned
    }
}
