package import ClusterModel
package import Interfaces
package import OCI
internal import Synchronization

/// A source of registry credentials; it is queried only after a registry sends a challenge.
package protocol CredentialSource: Sendable {
    /// Returns the credentials for a host such as `registry-1.docker.io` or `localhost:5000`; nil for anonymous access.
    func credentials(forHost host: String) async throws -> RegistryCredentials?
    /// See `StepSession.loginFingerprint`.
    func loginFingerprint(forHost host: String) async throws -> Digest?
    /// See `StepSession.registryToken`.
    func token(for request: RegistryTokenRequest) async throws -> RegistryToken?
    /// See `StepSession.confirmPresence`.
    func confirmPresence() async throws
    /// The client session that owns the credentials; registry responses are cached until it ends.
    var session: (any AnyObject & Sendable)? { get }
    /// The scope of the build, which decides whether the node adds its own credentials.
    var scope: CacheScope { get }
    /// Whether the node may add its own credentials at all.
    var acceptsNodeCredentials: Bool { get }
    /// The egress rules of the build's coordinator, which apply in addition to this node's rules for `scope`.
    var egress: [EgressRules] { get }

    /// The cluster's settings of the build, which decide its mirrors and rules; nil for the current ones.
    var settings: SettingsID? { get }
}

extension CredentialSource {
    package func confirmPresence() async throws {}
    package var session: (any AnyObject & Sendable)? { nil }
    package var scope: CacheScope { .root }
    package var acceptsNodeCredentials: Bool { true }
    package var egress: [EgressRules] { [] }
    package var settings: SettingsID? { nil }

    /// Hashes the credentials, which suits a source that has them at hand.
    package func loginFingerprint(forHost host: String) async throws -> Digest? {
        try await credentials(forHost: host)?.fingerprint(forHost: host)
    }

    /// Provides no tokens.
    package func token(for request: RegistryTokenRequest) async throws -> RegistryToken? { nil }
}

/// A source without credentials, for anonymous access.
package struct AnonymousCredentials: CredentialSource {
    package init() {}
    package func credentials(forHost host: String) async throws -> RegistryCredentials? { nil }
}

/// A source that withholds the node's credentials too, to find out whether something is public.
package struct NoCredentials: CredentialSource {
    package let scope: CacheScope
    package let settings: SettingsID?
    package let acceptsNodeCredentials = false

    package init(scope: CacheScope, settings: SettingsID? = nil) {
        self.scope = scope
        self.settings = settings
    }
    package func credentials(forHost host: String) async throws -> RegistryCredentials? { nil }
}

/// A credential source backed by closures.
package struct ClosureCredentials: CredentialSource {
    private let provider: @Sendable (_ host: String) async throws -> RegistryCredentials?
    private let tokenProvider: @Sendable (RegistryTokenRequest) async throws -> RegistryToken?

    package init(
        _ provider: @escaping @Sendable (_ host: String) async throws -> RegistryCredentials?,
        token: @escaping @Sendable (RegistryTokenRequest) async throws -> RegistryToken? = { _ in nil }
    ) {
        self.provider = provider
        tokenProvider = token
    }

    package func credentials(forHost host: String) async throws -> RegistryCredentials? { try await provider(host) }

    package func token(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        try await tokenProvider(request)
    }
}

/// A hash that compares credentials without retaining them.
///
/// It exists only in memory and on connections between nodes.
package struct CredentialsHash: Hashable, Sendable {
    package let digest: Digest

    package init(digest: Digest) { self.digest = digest }
}

/// Wraps a credential source, and records which credentials were used.
package final class RecordingCredentials: CredentialSource {
    private let base: any CredentialSource
    private let used = Mutex<Set<CredentialsHash>>([])

    package init(_ base: any CredentialSource) { self.base = base }

    package var session: (any AnyObject & Sendable)? { base.session }
    package var scope: CacheScope { base.scope }
    package var acceptsNodeCredentials: Bool { base.acceptsNodeCredentials }
    package var egress: [EgressRules] { base.egress }
    package var settings: SettingsID? { base.settings }

    /// The hashes of all credentials that were returned; empty after anonymous access.
    package var credentialHashes: Set<CredentialsHash> { used.withLock(\.self) }

    package func credentials(forHost host: String) async throws -> RegistryCredentials? {
        let fixed = try await base.credentials(forHost: host)
        record(fixed?.fingerprint(forHost: host))
        return fixed
    }

    package func loginFingerprint(forHost host: String) async throws -> Digest? {
        try await base.loginFingerprint(forHost: host)
    }

    package func confirmPresence() async throws { try await base.confirmPresence() }

    /// Records a token like other credentials, because content fetched with it is not public.
    package func token(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        guard let token = try await base.token(for: request) else { return nil }
        record(token.login ?? RegistryCredentials(username: "", secret: token.text).fingerprint(forHost: request.host))
        return token
    }

    private func record(_ fingerprint: Digest?) {
        guard let fingerprint else { return }
        used.withLock { _ = $0.insert(CredentialsHash(digest: fingerprint)) }
    }
}
