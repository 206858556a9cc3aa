package import Interfaces

/// User name and password for a registry, or an identity token.
package struct RegistryLogin: Sendable, Hashable {
    /// Empty when `secret` is an identity (refresh) token.
    package var username: String
    package var secret: String

    package init(username: String, secret: String) {
        self.username = username
        self.secret = secret
    }
}

/// Where logins come from; asked only after a registry wanted one.
package protocol CredentialSource: Sendable {
    /// The login for a registry host such as `registry-1.docker.io` or `localhost:5000`; nil is anonymous.
    func login(forHost host: String) async throws -> RegistryLogin?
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
package struct AnonymousAccess: CredentialSource {
    package init() {}
    package func login(forHost host: String) async throws -> RegistryLogin? { nil }
}

/// Logins from a closure.
package struct ClosureCredentials: CredentialSource {
    private let ask: @Sendable (_ host: String) async throws -> RegistryLogin?
    private let askToken: @Sendable (RegistryTokenRequest) async throws -> RegistryToken?

    package init(
        _ ask: @escaping @Sendable (_ host: String) async throws -> RegistryLogin?,
        token: @escaping @Sendable (RegistryTokenRequest) async throws -> RegistryToken? = { _ in nil }
    ) {
        self.ask = ask
        askToken = token
    }

    package func login(forHost host: String) async throws -> RegistryLogin? { try await ask(host) }

    /// Calls the second closure.
    package func token(for request: RegistryTokenRequest) async throws -> RegistryToken? { try await askToken(request) }
}
