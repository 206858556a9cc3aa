internal import Authorization
internal import Foundation
internal import GoFormats
internal import HTTP
internal import OCI
internal import Signatures
internal import Sodium
internal import Synchronization
internal import Tasks

/// The cluster's client of the OpenID provider that people sign in with: the code flow with PKCE, and refresh tokens.
final class IdentityProvider: Sendable {
    /// What the provider has confirmed about a person.
    struct Confirmation: Sendable {
        let claims: TokenClaims
        /// False if a renewal has only the claims of the UserInfo endpoint.
        let hasIDToken: Bool
        let refreshToken: String?
    }

    /// For all requests of one step; shorter than `LoginService.forwardTimeout`.
    private static let timeout = Duration.seconds(9)
    private static let discoveryTTL = Duration.seconds(600)
    private static let reasonBytesMax: Int = 300

    let settings: LoginSettings
    private let issuer: LoginRule.Issuer
    private let keys: IssuerKeys
    private let discovered = Mutex<(document: JSONValue, at: ContinuousClock.Instant)?>(nil)

    /// Fails unless a rule names `login.issuer`.
    init?(_ settings: LoginSettings, keys: IssuerKeys) {
        guard let rule = settings.signInRules.first else { return nil }
        self.settings = settings
        issuer = rule.issuer
        self.keys = keys
    }

    /// Returns the address at which the person authenticates (OpenID Connect Core §3.1.2.1, RFC 7636 §4.3).
    func authorizationURL(of attempt: SignInAttempt) async throws(LoginError) -> String {
        try await contact { [settings] document, _ in
            let offered = document["scopes_supported"]?.elements?.compactMap(\.string) ?? []
            // Only `peerbuild login` renews, and some providers ask for consent to this scope.
            let renews: Bool = attempt.purpose == .device
            let offline = ["offline_access"].filter { renews && offered.contains($0) }
            let scopes = Set(["openid"] + settings.oauthScopes + offline).sorted()
            // Google has these in place of the scope. Others ignore the first, and the second is standard.
            let needsParameters: Bool = renews && !scopes.contains("offline_access")
            let parameters: String = needsParameters ? "access_type=offline&prompt=consent&" : ""
            let endpoint = try Self.endpoint("authorization_endpoint", in: document)
            return endpoint + (endpoint.contains("?") ? "&" : "?") + parameters
                + Self.form([
                    "response_type": "code", "client_id": settings.clientID, "redirect_uri": attempt.redirect,
                    "scope": scopes.joined(separator: " "), "state": attempt.state, "nonce": attempt.nonce,
                    "code_challenge": Digest.of(attempt.verifier.utf8).bytes.base64URL, "code_challenge_method": "S256",
                ])
        }
    }

    /// Throws unless the provider answers now as the configured issuer.
    func check() async throws(LoginError) {
        discovered.withLock { $0 = nil }
        try await contact { _, _ in }
    }

    /// Exchanges the code of an attempt, and verifies the ID token.
    func redeem(_ code: String, of attempt: SignInAttempt) async throws(LoginError) -> Confirmation {
        let grant = [
            "grant_type": "authorization_code", "code": code, "redirect_uri": attempt.redirect,
            "code_verifier": attempt.verifier,
        ]
        return try await contact { try await self.confirm(grant, nonce: attempt.nonce, subject: nil, $0, $1) }
    }

    /// Returns the current claims of the person whom a refresh token was given for.
    func refresh(_ token: String, subject: String) async throws(LoginError) -> Confirmation {
        let grant = ["grant_type": "refresh_token", "refresh_token": token]
        return try await contact { try await self.confirm(grant, nonce: nil, subject: subject, $0, $1) }
    }

    private func confirm(
        _ grant: [String: String], nonce: String?, subject: String?, _ document: JSONValue, _ client: HTTPClient
    ) async throws -> Confirmation {
        let tokens = JSONValue(parsing: try await send(try tokenRequest(grant, document), with: client))
        let (idToken, userInfo) = (tokens?["id_token"]?.string, document["userinfo_endpoint"])
        var claims: TokenClaims
        if let idToken {
            claims = try await verify(idToken, nonce: nonce)
        } else if let subject, userInfo != nil {
            // OpenID Connect Core §12.2: the response to a refresh need not have an ID token.
            claims = TokenClaims(issuer: issuer.url, subject: subject)
        } else {
            throw LoginError.denied("the provider has sent no ID token; allow the client the OAuth scope openid")
        }
        guard subject == nil || claims.values["sub"] == subject else {
            throw LoginError.denied("the provider has renewed the login for another person")
        }
        // Many providers have the groups only here. Without them, the wrong rules would apply, so a failure counts.
        if userInfo != nil {
            var request = HTTPRequest(url: try Self.endpoint("userinfo_endpoint", in: document))
            request.set("Authorization", "Bearer " + (tokens?["access_token"]?.string ?? ""))
            try claims.add(userInfo: try await send(request, with: client))
        }
        return Confirmation(
            claims: claims, hasIDToken: idToken != nil,
            refreshToken: tokens?["refresh_token"]?.string ?? grant["refresh_token"])
    }

    private func verify(_ idToken: String, nonce: String?) async throws(LoginError) -> TokenClaims {
        guard let signed = JSONWebSignature(idToken) else {
            throw .denied("the ID token is encrypted, unsigned or longer than \(JSONWebSignature.bytesMax) bytes")
        }
        let claims = try TokenClaims(header: signed.header, payload: signed.payload)
        guard claims.issuer == issuer.url else {
            throw .denied("the ID token has the issuer \(ClientIdentity.escaped(claims.issuer)), not \(issuer.url)")
        }
        guard try await keys.keys(for: claims, of: issuer).contains(where: signed.isSigned) else {
            throw .denied("no key of \(issuer.url) has signed the ID token")
        }
        try claims.check(client: settings.clientID, nonce: nonce, at: Int64(Date().timeIntervalSince1970))
        return claims
    }

    /// Authenticates the client as RFC 6749 §2.3.1 says.
    private func tokenRequest(_ grant: [String: String], _ document: JSONValue) throws -> HTTPRequest {
        var request = HTTPRequest("POST", url: try Self.endpoint("token_endpoint", in: document))
        var fields = grant.merging(["client_id": settings.clientID]) { $1 }
        if let path = settings.clientSecretFile {
            let secret = String(decoding: try IssuerKeys.read(path), as: UTF8.self)
                .trimmingCharacters(in: .whitespacesAndNewlines)
            // Providers disagree on whether a secret in the header is percent-encoded, so the body is safer for others.
            let methods = document["token_endpoint_auth_methods_supported"]?.elements?.compactMap(\.string) ?? []
            let isPlain = PercentEncoding.encode(secret) == secret && methods.contains("client_secret_basic")
            if methods.contains("client_secret_post"), !isPlain {
                fields["client_secret"] = secret
            } else {
                let pair = PercentEncoding.encode(settings.clientID) + ":" + PercentEncoding.encode(secret)
                request.set("Authorization", "Basic " + Data(pair.utf8).base64EncodedString())
                // Okta takes it for a second set of credentials.
                fields["client_id"] = nil
            }
        }
        request.set("Content-Type", "application/x-www-form-urlencoded")
        request.body = HTTPBody(Array(Self.form(fields).utf8))
        return request
    }

    /// Returns the body of a successful response.
    private func send(_ request: HTTPRequest, with client: HTTPClient) async throws -> [UInt8] {
        var request = request
        request.followsRedirects = false
        request.trust.authorities = try IssuerKeys.authorities(of: issuer)
        request.set("Accept", "application/json")
        let response = try await client.send(request)
        let body = try await response.bytes(upTo: IssuerKeys.documentBytesMax) ?? []
        guard response.status != 200 else { return body }
        guard (400...403).contains(response.status) else {
            throw LoginError.unavailable("\(request.url) has the status \(response.status)")
        }
        let refusal: JSONValue? = JSONValue(parsing: body)
        let code: String = refusal?["error"]?.string ?? "\(response.status)"
        // Only UserInfo gets no form, and it explains a refusal in a header (RFC 6750 §3).
        let isUserInfo: Bool = request.body == nil
        let settings: String =
            isUserInfo ? "the client's scopes at the provider" : "login.client-id and login.client-secret-file"
        let remedy = code == "invalid_grant" ? "sign in again" : "check " + settings
        let detail: String? =
            refusal?["error_description"]?.string ?? (isUserInfo ? response.header("WWW-Authenticate") : nil)
        // RFC 6749 §5.2 allows only printable ASCII in both, but Entra ID adds lines.
        let reason: String = [code, detail].compactMap(\.self).map { text in
            String(decoding: text.utf8.prefix(Self.reasonBytesMax).prefix { (0x20..<0x7F).contains($0) }, as: UTF8.self)
        }.joined(separator: ": ")
        throw LoginError.denied("\(request.url) has refused the request (\(reason)); \(remedy)")
    }

    /// Runs `body` with the discovery document; all errors other than refusals mean that the provider is unavailable.
    private func contact<Value: Sendable>(
        _ body: @escaping @Sendable (JSONValue, HTTPClient) async throws -> Value
    ) async throws(LoginError) -> Value {
        let client = HTTPClient()
        defer { client.shutdown() }
        do {
            return try await withTimeout(Self.timeout, orThrow: LoginError.unavailable("timeout")) { [self] in
                if let known = discovered.withLock({ $0 }), .now - known.at < Self.discoveryTTL {
                    return try await body(known.document, client)
                }
                let document = try await IssuerKeys.discover(issuer, with: client)
                discovered.withLock { $0 = (document, .now) }
                return try await body(document, client)
            }
        } catch LoginError.denied(let reason), LoginError.malformed(let reason) {
            throw .denied(reason)
        } catch {
            let remedy =
                (error as? HTTPError)?.kind == .tls
                ? "have an administrator set ca in its rules"
                : "try again later, or have an administrator check login.issuer"
            throw .unavailable("cannot use the provider \(issuer.url): \(error); \(remedy)")
        }
    }

    private static func endpoint(_ name: String, in document: JSONValue) throws(LoginError) -> String {
        guard let url = document[name]?.string, IssuerKeys.isSecure(url) else {
            throw .unavailable("its discovery document has no \(name) with https")
        }
        return url
    }

    private static func form(_ fields: [String: String]) -> String {
        fields.map { "\($0)=\(PercentEncoding.encode($1))" }.sorted().joined(separator: "&")
    }
}
