internal import Foundation
internal import GoFormats
internal import HTTP
internal import Interfaces

/// Requests a bearer token from the server that a registry's challenge names.
struct TokenServer {
    private static let responseBytesMax = 1 << 20
    /// The statuses with which servers reject an unsupported request form: GCR 404, Artifactory 401, others 405.
    private static let otherFormStatuses: Set<Int> = [401, 404, 405]

    /// The token response, with the protocol's field names.
    private struct Response: Decodable {
        var token: String?
        var access_token: String?
        var expires_in: Int64?
    }

    let request: RegistryTokenRequest
    let target: RequestTarget
    let transport: HTTPTransport

    private var host: String { HTTPAddress(request.realm)?.authority ?? request.realm }

    /// Requests a token, anonymously without `credentials`: by GET with Basic authentication, or by an OAuth 2 POST.
    func token(for credentials: RegistryCredentials?) async throws -> RegistryToken {
        guard let credentials, !credentials.secret.isEmpty else { return try await send(get(nil)) }
        let (first, second) =
            credentials.username.isEmpty ? (post(credentials), get(credentials)) : (get(credentials), post(credentials))
        do {
            return try await send(first)
        } catch let error as RegistryError where Self.otherFormStatuses.contains(error.status ?? 0) {
            do {
                return try await send(second)
            } catch let other as RegistryError {
                throw error.status == 401 && !other.isTransient ? error : other
            }
        }
    }

    private func send(_ request: HTTPRequest) async throws -> RegistryToken {
        // The token server is reached with the registry's TLS settings, but messages name its own host.
        let response = try await transport.exchange(
            request, endpoint: target.endpoint, host: host, subject: target.subject)
        var server = target
        server.endpoint.host = host
        guard (200..<300).contains(response.status) else { throw await response.error(server) }
        let body = try await response.body(bytesMax: Self.responseBytesMax, server)
        guard let decoded = try? JSONDecoder().decode(Response.self, from: Data(body)),
            let text = [decoded.access_token, decoded.token].compactMap(\.self).first(where: { !$0.isEmpty })
        else { throw server.invalid("the token server's response contains no token") }
        return RegistryToken(text: text, lifetimeSeconds: decoded.expires_in ?? 0)
    }

    private func get(_ credentials: RegistryCredentials?) -> HTTPRequest {
        let fields = [("service", request.service), ("account", credentials?.username ?? "")]
        let query = Self.form(fields + request.scopes.map { ("scope", $0) })
        var get = HTTPRequest(url: RegistryURL.adding(query: query, to: request.realm))
        if let credentials { get.set("Authorization", credentials.basicAuthorization) }
        return get
    }

    private func post(_ credentials: RegistryCredentials) -> HTTPRequest {
        let grant =
            credentials.username.isEmpty
            ? [("grant_type", "refresh_token"), ("refresh_token", credentials.secret)]
            : [("grant_type", "password"), ("username", credentials.username), ("password", credentials.secret)]
        let scope = request.scopes.joined(separator: " ")
        let form = Self.form(grant + [("service", request.service), ("client_id", "peerbuild"), ("scope", scope)])
        var post = HTTPRequest("POST", url: request.realm, body: HTTPBody(Array(form.utf8)))
        post.set("Content-Type", "application/x-www-form-urlencoded")
        // A redirect could send the secret in the body to any host.
        post.followsRedirects = false
        return post
    }

    private static func form(_ fields: [(String, String)]) -> String {
        fields.filter { !$1.isEmpty }.map { $0 + "=" + PercentEncoding.encode($1) }.joined(separator: "&")
    }
}

extension RegistryCredentials {
    /// The value of an `Authorization` header (RFC 7617).
    var basicAuthorization: String { "Basic " + Data((username + ":" + secret).utf8).base64EncodedString() }
}
