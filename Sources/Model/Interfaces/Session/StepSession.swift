package import ClusterModel
package import OCI

/// The client services that a step may use, on whichever node it runs.
///
/// On the coordinator this is the client's session; on other nodes it is a proxy over the peer link. Responses are
/// never stored.
package protocol StepSession: AnyObject, Sendable {
    /// The secret named `id`; nil when the client has none of that name.
    func secret(_ id: String) async throws -> [UInt8]?
    /// User name and password for a registry host; nil for anonymous access.
    func credentials(forHost host: String) async throws -> RegistryCredentials?
    /// Identifies the client's login at a registry host without revealing it; nil if it has none that is known here.
    func loginFingerprint(forHost host: String) async throws -> Digest?
    /// A registry token that the client has configured or fetches itself.
    ///
    /// Nil when it provides none, or cannot reach the token server. Throws if the token server refuses the client.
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
    /// Throws unless the client answers now, and so has not given up this attempt of its build.
    ///
    /// It is called directly before a write that replaces something: a tag, a saved image or a remote cache.
    func confirmPresence() async throws
}

extension StepSession {
    /// Knows no login.
    package func loginFingerprint(forHost host: String) async throws -> Digest? { nil }
    /// Provides no tokens.
    package func registryToken(for request: RegistryTokenRequest) async throws -> RegistryToken? { nil }
    package func judgeProxyRequest(_ url: String) async throws -> ProxyDecision? { nil }
    package func record(_ capture: ProxyCapture) async {}
    package func pin(_ name: String, to value: String) async throws -> String { value }
    package func confirmPresence() async throws {}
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

    /// Returns a hash that compares credentials without retaining them; nil if they are empty.
    ///
    /// Some registries take a token as the user name, with an empty password.
    package func fingerprint(forHost host: String) -> Digest? {
        guard !username.isEmpty || !secret.isEmpty else { return nil }
        return Digest.of([host, username, secret].joined(separator: "\0").utf8)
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
    /// Whether a client without a login for the host provides no token, because the node can get an anonymous one.
    package var needsLogin: Bool = false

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
    /// The fingerprint of the login that it was issued to; only the node that the client is connected to knows it.
    package var login: Digest?

    package init(text: String, lifetimeSeconds: Int64 = 0) {
        self.text = text
        self.lifetimeSeconds = lifetimeSeconds
    }
}

/// The values that node and client exchange in BuildKit's `Auth.GetTokenAuthority`, whose key is a login's fingerprint.
package enum TokenAuthority {
    /// The same at all nodes, so that they can compare fingerprints.
    package static let salt: [UInt8] = Array("peerbuild: fingerprint of login.".utf8)
    /// The key of a client without a login: the Ed25519 public key whose seed is HMAC-SHA256(`salt`, "").
    package static let anonymousKey: Digest? = Digest(
        "sha256:be4bcb598b30a9360e2d6afdb59495b89a5af0b5dfc14eb80fed79e42493f164")
}

/// An error that the client caused, so that retrying on another node is pointless.
package protocol ClientCausedError: Error {}
