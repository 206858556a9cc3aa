package import Interfaces
package import OCI
internal import Synchronization

/// Where logins come from; asked only after a registry wanted one.
package protocol CredentialSource: Sendable {
    /// The login for a registry host such as `registry-1.docker.io` or `localhost:5000`; nil is anonymous.
    func credentials(forHost host: String) async throws -> RegistryCredentials?
    /// A token that the client has configured or fetches itself; nil when it provides none.
    func token(for request: RegistryTokenRequest) async throws -> RegistryToken?
    /// The client's session that the logins are of; what a registry says counts until its end.
    var session: (any AnyObject & Sendable)? { get }
}

extension CredentialSource {
    package var session: (any AnyObject & Sendable)? { nil }

    /// Provides no tokens.
    package func token(for request: RegistryTokenRequest) async throws -> RegistryToken? { nil }
}

/// Knows no logins: anonymous access everywhere.
package struct AnonymousCredentials: CredentialSource {
    package init() {}
    package func credentials(forHost host: String) async throws -> RegistryCredentials? { nil }
}

/// Logins from a closure.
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

    /// Calls the second closure.
    package func token(for request: RegistryTokenRequest) async throws -> RegistryToken? { try await tokenProvider(request) }
}

/// Tells whether two logins are the same, without keeping either.
///
/// It lives in memory and on links between nodes only.
package struct CredentialsHash: Hashable, Sendable {
    package let digest: Digest

    package init(digest: Digest) { self.digest = digest }

    /// The mark of a login at a registry host.
    package init(_ login: RegistryCredentials, host: String) {
        digest = Digest.of([host, login.username, login.secret].joined(separator: "\0").utf8)
    }
}

/// Logins of another source, and which of them a registry was given.
package final class RecordingCredentials: CredentialSource {
    private let base: any CredentialSource
    private let used = Mutex<Set<CredentialsHash>>([])

    package init(_ base: any CredentialSource) { self.base = base }

    package var session: (any AnyObject & Sendable)? { base.session }

    /// Marks of all logins that were asked for; none after anonymous access.
    package var credentialHashes: Set<CredentialsHash> { used.withLock(\.self) }

    package func credentials(forHost host: String) async throws -> RegistryCredentials? {
        let login = try await base.credentials(forHost: host)
        if let login, !login.secret.isEmpty { used.withLock { _ = $0.insert(CredentialsHash(login, host: host)) } }
        return login
    }

    /// Notes a token like a login: what a registry returns for it is not public.
    package func token(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        guard let token = try await base.token(for: request) else { return nil }
        let hash = CredentialsHash(RegistryCredentials(username: "", secret: token.text), host: request.host)
        used.withLock { _ = $0.insert(hash) }
        return token
    }
}
