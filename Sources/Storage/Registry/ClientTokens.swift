internal import HTTP
package import Interfaces

/// The token exchange at the client, which keeps the password from the nodes.
package enum ClientTokens {
    /// The reason why the client has no token.
    package enum Failure: Error, Sendable, Hashable {
        /// No connection to the token server; a node may have one.
        case unreachable(String)
        /// The token server has responded, in words that `refusal` reads at the node.
        case refused(String)
    }

    /// Requests a token from the server that a node has named.
    ///
    /// The node has decided whether that server may be reached without TLS. `isInsecure` accepts any certificate.
    ///
    /// - Throws: `Failure`.
    package static func fetch(
        _ request: RegistryTokenRequest, with credentials: RegistryCredentials, isInsecure: Bool
    ) async throws -> RegistryToken {
        let client: HTTPClient = HTTPClient()
        defer { client.shutdown() }
        var endpoint: RegistryEndpoint = RegistryEndpoint(host: request.host, scheme: .https)
        endpoint.settings.insecure = isInsecure
        endpoint.settings.tlsDirectories = ["/etc/docker/certs.d/" + request.host]
        let server: TokenServer = TokenServer(
            request: request, target: RequestTarget(endpoint: endpoint, scopes: request.scopes, subject: request.host),
            transport: HTTPTransport(client: client, waiting: nil, mayUseKeyPairs: true))
        do {
            return try await server.token(for: credentials)
        } catch let error as RegistryError {
            if let status = error.status { throw Failure.refused("unexpected status: \(status) \(error.detail)") }
            throw error.kind == .invalid ? Failure.refused(error.reason) : Failure.unreachable(error.detail)
        }
    }

    /// Returns the token server's response that a client reports; nil for any other error.
    ///
    /// BuildKit's protocol has no field for it. Its clients write `unexpected status from GET request to URL: 401 …`.
    static func refusal(in error: any Error, of request: RegistryTokenRequest, subject: String) -> RegistryError? {
        guard let match = "\(error)".firstMatch(of: /unexpected status.*?: ([0-9]{3})(?: (.*))?/),
            let status = Int(match.1)
        else { return nil }
        var refusal: RegistryError = RegistryError(
            RegistryError.Kind(status: status), subject: subject,
            host: HTTPAddress(request.realm)?.authority ?? request.host, status: status, detail: String(match.2 ?? ""))
        refusal.loginHost = request.host
        if refusal.isTransient { refusal.cause = .serverError(retryAfter: nil) }
        return refusal
    }
}
