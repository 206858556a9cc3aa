package import OCI
package import Interfaces
internal import Synchronization

/// Tells whether two logins are the same, without keeping either.
///
/// It lives in memory and on links between nodes only.
package struct CredentialsHash: Hashable, Sendable {
    package let digest: Digest

    package init(digest: Digest) { self.digest = digest }

    /// The mark of a login at a registry host.
    package init(_ login: RegistryLogin, host: String) {
        digest = Digest.of([host, login.username, login.secret].joined(separator: "\0").utf8)
    }
}

/// Logins of another source, and which of them a registry was given.
package final class NotedCredentials: CredentialSource {
    private let base: any CredentialSource
    private let given = Mutex<Set<CredentialsHash>>([])

    package init(_ base: any CredentialSource) { self.base = base }

    package var session: (any AnyObject & Sendable)? { base.session }

    /// Marks of all logins that were asked for; none after anonymous access.
    package var marks: Set<CredentialsHash> { given.withLock(\.self) }

    package func login(forHost host: String) async throws -> RegistryLogin? {
        let login = try await base.login(forHost: host)
        if let login, !login.secret.isEmpty { given.withLock { _ = $0.insert(CredentialsHash(login, host: host)) } }
        return login
    }

    /// Notes a token like a login: what a registry returns for it is not public.
    package func token(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        guard let token = try await base.token(for: request) else { return nil }
        let mark = CredentialsHash(RegistryLogin(username: "", secret: token.text), host: request.host)
        given.withLock { _ = $0.insert(mark) }
        return token
    }
}
