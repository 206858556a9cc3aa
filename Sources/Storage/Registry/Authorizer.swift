internal import HTTP
internal import Interfaces

/// Answers the authentication challenges of registries for one user of one repository.
///
/// The node first requests a token itself, with the client's credentials or anonymously. If that fails, or the registry
/// rejects the token, it asks the client's session (docs/dev/decisions/006-registry-tokens.md). Tokens live only as
/// long as the repository access, so they never outlive or cross sessions.
actor Authorizer {
    /// One way to obtain an `Authorization` header.
    enum Method: Sendable, Hashable {
        case basic
        case nodeToken(RegistryTokenRequest)
        case clientToken(RegistryTokenRequest)

        fileprivate var request: RegistryTokenRequest? {
            switch self {
            case .basic: nil
            case .nodeToken(let request), .clientToken(let request): request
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

    private let credentials: any CredentialSource
    private let transport: HTTPTransport
    /// By host: the method that last produced a header, which saves a 401 for other scopes.
    private var methods: [String: Method] = [:]
    /// By host and scopes of the target.
    private var grants: [[String]: Grant] = [:]

    init(credentials: any CredentialSource, transport: HTTPTransport) {
        self.credentials = credentials
        self.transport = transport
    }

    /// The header for the first attempt of a request; nil until the host has sent a challenge.
    func grant(for target: RequestTarget) async throws -> Grant? {
        let known = grants[Self.key(target)]
        if let known, known.expires.map({ $0 > .now }) ?? true { return known }
        guard let method = known?.method ?? methods[target.endpoint.host] else { return nil }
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
            candidates = Self.methods(for: request, after: rejected?.method)
        } else if challenges.contains(where: { $0.scheme == "basic" }) {
            candidates = [.basic]
        }
        candidates.removeAll(where: tried.contains)
        guard let grant = try await obtain(candidates, for: target) else { return nil }
        tried.formUnion(candidates.prefix { $0 != grant.method } + [grant.method])
        return grant
    }

    private static func key(_ target: RequestTarget) -> [String] { [target.endpoint.host] + target.scopes }

    /// Returns both token sources, starting with the one that issued the previous token.
    private static func methods(for request: RegistryTokenRequest, after previous: Method?) -> [Method] {
        if case .clientToken = previous { return [.clientToken(request), .nodeToken(request)] }
        return [.nodeToken(request), .clientToken(request)]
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
            } catch let error as RegistryError {
                nodeFailure = error
            } catch {
                try Task.checkCancellation()
                guard case .clientToken = method else { throw error }
                clientFailure = "; the client could not get a token either: \(error)"
            }
        }
        guard var nodeFailure else { return nil }
        nodeFailure.detail += clientFailure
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
        case .nodeToken(let request):
            let account = try await credentials.credentials(forHost: request.host)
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
