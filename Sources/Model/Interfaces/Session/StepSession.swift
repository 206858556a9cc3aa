package import ClusterModel

/// The client services that a step may use, on whichever node it runs.
///
/// On the coordinator this is the client's session; on other nodes it is a proxy over the peer link. Responses are
/// never stored.
package protocol StepSession: AnyObject, Sendable {
    /// The secret named `id`; nil when the client has none of that name.
    func secret(_ id: String) async throws -> [UInt8]?
    /// User name and password for a registry host; nil for anonymous access.
    func credentials(forHost host: String) async throws -> RegistryCredentials?
    /// A registry token that the client has configured or fetches itself; nil when it provides none.
    func registryToken(for request: RegistryTokenRequest) async throws -> RegistryToken?
    /// Connects to the client's SSH agent named `id` (`default` when the step names none).
    func connectSSHAgent(_ id: String) async throws -> any ByteDuplex
    /// Whether the client exposes an SSH agent of that name.
    func hasSSHAgent(_ id: String) async throws -> Bool
    /// Asks the build's source policies about a request to the recording proxy; nil if this session does not know them.
    func judgeProxyRequest(_ url: String) async throws -> ProxyDecision?
    /// Reports what the step fetched through that proxy; if the report is lost, the provenance says so.
    func record(_ capture: ProxyCapture) async
    /// Reports the digest or commit that a tag or a Git ref has, and returns the one that the build must use.
    ///
    /// A client that fails over returns the one that its first coordinator has reported. It gains nothing by that, because
    /// it could have named any digest or commit itself.
    func pin(_ name: String, to value: String) async throws -> String
}

extension StepSession {
    /// Provides no tokens.
    package func registryToken(for request: RegistryTokenRequest) async throws -> RegistryToken? { nil }
    package func judgeProxyRequest(_ url: String) async throws -> ProxyDecision? { nil }
    package func record(_ capture: ProxyCapture) async {}
    package func pin(_ name: String, to value: String) async throws -> String { value }
}

/// Credentials for a registry.
package struct RegistryCredentials: Sendable, Hashable {
    /// Empty when `secret` is an identity (refresh) token.
    package var username: String
    package var secret: String

    package init(username: String, secret: String) {
        self.username = username
        self.secret = secret
    }
}

/// The parameters of a registry's bearer challenge.
package struct RegistryTokenRequest: Sendable, Hashable {
    /// The registry, as `host[:port]`.
    package var host: String
    /// The URL of its token server.
    package var realm: String
    /// The registry's name at the token server; may be empty.
    package var service: String
    /// Such as `repository:team/app:pull,push`.
    package var scopes: [String]

    package init(host: String, realm: String, service: String, scopes: [String]) {
        self.host = host
        self.realm = realm
        self.service = service
        self.scopes = scopes
    }
}

/// A bearer token for a registry.
package struct RegistryToken: Sendable, Hashable {
    /// The token, without `Bearer`.
    package var text: String
    /// The validity period; 0 if unknown.
    package var lifetimeSeconds: Int64

    package init(text: String, lifetimeSeconds: Int64 = 0) {
        self.text = text
        self.lifetimeSeconds = lifetimeSeconds
    }
}

/// An error that the client caused, so that retrying on another node is pointless.
package protocol ClientCausedError: Error {}
