internal import HTTP
internal import Interfaces
internal import OCI

/// Answers the authentication challenges of registries for one user of one repository.
///
/// A client with a login fetches its tokens itself, so that its password stays with it. The node requests the token
/// for a client without a login, or that cannot fetch one (docs/dev/decisions/006-registry-tokens.md). Tokens live only
/// as long as the repository access, so they never outlive or cross sessions.
actor Authorizer {
    /// One way to obtain an `Authorization` header.
    enum Method: Sendable, Hashable {
        case basic
        /// A token that the client fetches with its login.
        case loginToken(RegistryTokenRequest)
        /// A token that the node fetches, anonymously or with the client's password.
        case nodeToken(RegistryTokenRequest)
        /// Any token of the client, such as a `registrytoken`, which buildx does not report as a login.
        case clientToken(RegistryTokenRequest)

        fileprivate var request: RegistryTokenRequest? {
            switch self {
            case .basic: nil
            case .loginToken(let request), .nodeToken(let request), .clientToken(let request): request
            }
        }
    }

    /// An `Authorization` header and its origin.
    struct Grant: Sendable {
        var header: String
        var method: Method
        var expires: ContinuousClock.Instant?
        /// Whether it was obtained without credentials.
        var isAnonymous = false
    }

    /// The lifetime of a token that specifies none (distribution's token specification).
    private static let defaultLifetimeSeconds: Int64 = 60
    private static let lifetimeSecondsMax: Int64 = 86_400
    /// The maximum number of scopes per token request; a registry could keep naming new ones.
    private static let scopesMax = 32

    let credentials: any CredentialSource
    private let transport: HTTPTransport
    private let challenges: KnownChallenges
    /// The answers to a remembered challenge that were refused, until the registry has sent its current one.
    private var refusals: [[String]: (methods: [Method], error: RegistryError)] = [:]
    /// By host: the method that last produced a header, which saves a 401 for other scopes.
    private var methods: [String: Method] = [:]
    /// By host and scopes of the target.
    private var grants: [[String]: Grant] = [:]

    init(credentials: any CredentialSource, transport: HTTPTransport, challenges: KnownChallenges) {
        self.credentials = credentials
        self.transport = transport
        self.challenges = challenges
    }

    /// Returns the hashes under which a `RecordingCredentials` could record the client's access to a host.
    func credentialHashes(forHost host: String) async throws -> [CredentialsHash] {
        var fingerprints: [Digest?] = [try await credentials.loginFingerprint(forHost: host)]
        if challenges.usesBasic(host) {
            fingerprints.append(try await credentials.credentials(forHost: host)?.fingerprint(forHost: host))
        }
        return fingerprints.compactMap { $0.map(CredentialsHash.init) }
    }

    /// The header for the first attempt of a request; nil until the host has sent a challenge to this node.
    func grant(for target: RequestTarget) async throws -> Grant? {
        let known = grants[Self.key(target)]
        if let known, known.expires.map({ $0 > .now }) ?? true { return known }
        guard let method = known?.method ?? methods[target.endpoint.host] else {
            guard let expected = challenges[challengeKey(target)] else { return nil }
            do { return try await obtain(expected, for: target) } catch {
                try Task.checkCancellation()
                // The registry may have another token server by now.
                challenges[challengeKey(target)] = nil
                if let refusal = error as? RegistryError, refusal.kind == .unauthorized {
                    refusals[Self.key(target)] = (expected, refusal)
                }
                return nil
            }
        }
        guard var request = method.request else { return try await obtain([.basic], for: target) }
        if known == nil { request.scopes = Self.merged(target.scopes) }
        return try await obtain(Self.methods(for: request, after: method), for: target)
    }

    /// The header for the next attempt after a 401 or 403; nil when no method is left that is not in `tried`.
    func grant(
        for target: RequestTarget, after response: HTTPResponse, to rejected: Grant?, tried: inout Set<Method>
    ) async throws -> Grant? {
        let challenges = response.values(of: "WWW-Authenticate").flatMap(AuthChallenge.parse)
        var candidates: [Method] = []
        if response.status == 403 {
            // The client may have other credentials for these scopes than for the host.
            if case .nodeToken(let request) = rejected?.method { candidates = [.clientToken(request)] }
        } else if let bearer = challenges.first(where: { $0.scheme == "bearer" && $0.parameters["realm"] != nil }) {
            let named = (bearer.parameters["scope"] ?? "").split(separator: " ").map(String.init)
            let request = RegistryTokenRequest(
                host: target.endpoint.host, realm: bearer.parameters["realm"] ?? "",
                service: bearer.parameters["service"] ?? "",
                scopes: Self.merged(target.scopes + named + (rejected?.method.request?.scopes ?? [])))
            // The password would only get the token that the registry has just rejected.
            if rejected?.method == .loginToken(request), tried.contains(.loginToken(request)) { return nil }
            candidates = Self.methods(for: request, after: rejected?.method)
        } else if challenges.contains(where: { $0.scheme == "basic" }) {
            self.challenges.recordBasic(target.endpoint.host)
            candidates = [.basic]
        }
        if rejected == nil, !candidates.isEmpty { self.challenges[challengeKey(target)] = candidates }
        // Providers lock an account after a few wrong passwords.
        if let refused = refusals.removeValue(forKey: Self.key(target)), refused.methods == candidates {
            throw refused.error
        }
        candidates.removeAll(where: tried.contains)
        guard let grant = try await obtain(candidates, for: target) else { return nil }
        tried.formUnion(candidates.prefix { $0 != grant.method } + [grant.method])
        return grant
    }

    private func challengeKey(_ target: RequestTarget) -> KnownChallenges.Key {
        KnownChallenges.Key(endpoint: target.endpoint, scopes: target.scopes, mayUseKeyPairs: transport.mayUseKeyPairs)
    }

    private static func key(_ target: RequestTarget) -> [String] { [target.endpoint.host] + target.scopes }

    /// Returns the token sources, starting with the one that issued the previous token.
    private static func methods(for request: RegistryTokenRequest, after previous: Method?) -> [Method] {
        switch previous {
        case nil, .basic, .loginToken: [.loginToken(request), .nodeToken(request), .clientToken(request)]
        case .nodeToken: [.nodeToken(request), .clientToken(request)]
        case .clientToken: [.clientToken(request), .nodeToken(request)]
        }
    }

    /// One scope for each resource, with the union of its actions, sorted.
    private static func merged(_ scopes: [String]) -> [String] {
        var actions: [String: Set<Substring>] = [:]
        for scope in scopes where actions.count < scopesMax {
            let colon = scope.lastIndex(of: ":") ?? scope.endIndex
            actions[String(scope[..<colon]), default: []].formUnion(scope[colon...].dropFirst().split(separator: ","))
        }
        return actions.map { $1.isEmpty ? $0 : $0 + ":" + $1.sorted().joined(separator: ",") }.sorted()
    }

    /// The header of the first method that produces one.
    ///
    /// - Throws: the token server's error, with the client's if it failed too.
    private func obtain(_ candidates: [Method], for target: RequestTarget) async throws -> Grant? {
        var nodeFailure: RegistryError?
        var clientFailure = ""
        for method in candidates {
            do {
                guard let grant = try await obtain(method, for: target) else { continue }
                methods[target.endpoint.host] = method
                grants[Self.key(target)] = grant
                return grant
            } catch {
                try Task.checkCancellation()
                switch (method, error) {
                // The token server would refuse the password at the node, too.
                case (.loginToken(let request), _):
                    throw ClientTokens.refusal(in: error, of: request, subject: target.subject) ?? error
                case (_, let error as RegistryError): nodeFailure = error
                case (.clientToken, _): clientFailure = "; the client could not get a token either: \(error)"
                default: throw error
                }
            }
        }
        guard var nodeFailure else { return nil }
        nodeFailure.detail += clientFailure
        nodeFailure.loginHost = target.endpoint.host
        throw nodeFailure
    }

    private func obtain(_ method: Method, for target: RequestTarget) async throws -> Grant? {
        let token: RegistryToken?
        var isAnonymous = false
        switch method {
        case .basic:
            guard let account = try await credentials.credentials(forHost: target.endpoint.host),
                !account.username.isEmpty
            else { return nil }
            return Grant(header: account.basicAuthorization, method: method)
        case .loginToken(var request):
            guard target.endpoint.maySendCredentials(to: request.realm) else {
                guard try await credentials.loginFingerprint(forHost: request.host) != nil else { return nil }
                throw target.invalid("its token server \(request.realm) has no TLS, so credentials are not sent to it")
            }
            request.needsLogin = true
            token = try await credentials.token(for: request)
        case .nodeToken(let request):
            let maySendPassword: Bool = target.endpoint.maySendCredentials(to: request.realm)
            let account = maySendPassword ? try await credentials.credentials(forHost: request.host) : nil
            isAnonymous = account?.secret.isEmpty ?? true
            token = try await TokenServer(request: request, target: target, transport: transport).token(for: account)
        case .clientToken(let request):
            guard target.endpoint.maySendCredentials(to: request.realm) else { return nil }
            token = try await credentials.token(for: request)
        }
        // A line break would end the header.
        guard let token, !token.text.isEmpty, token.text.utf8.allSatisfy({ $0 >= 0x20 }) else { return nil }
        let seconds = token.lifetimeSeconds > 0 ? token.lifetimeSeconds : Self.defaultLifetimeSeconds
        // Renewed early, so that it does not expire during a request.
        let expires = ContinuousClock.now + Duration.seconds(min(seconds, Self.lifetimeSecondsMax)) * 0.9
        return Grant(header: "Bearer " + token.text, method: method, expires: expires, isAnonymous: isAnonymous)
    }
}
