/// What a registry is told about who asks.
package struct RegistryCredentials: Sendable, Hashable {
    /// Empty when `secret` is an identity (refresh) token.
    package var username: String
    package var secret: String

    package init(username: String, secret: String) {
        self.username = username
        self.secret = secret
    }
}

/// What a registry's bearer challenge asks for.
package struct RegistryTokenRequest: Sendable, Hashable {
    /// The registry, as `host[:port]`.
    package var host: String
    /// The URL of its token server.
    package var realm: String
    /// The registry's name at the token server; may be empty.
    package var service: String
    /// Such as `repository:team/app:pull,push`.
    package var scopes: [String]

    /// Takes the values of a challenge.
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
    /// How long it is valid; 0 when unknown.
    package var lifetimeSeconds: Int64

    /// Takes the values of a token server's response.
    package init(text: String, lifetimeSeconds: Int64 = 0) {
        self.text = text
        self.lifetimeSeconds = lifetimeSeconds
    }
}
