internal import Authorization
internal import Cluster
internal import Foundation
internal import GoFormats
internal import HTTP
internal import Logging
internal import Tasks
internal import TextFiles

/// Finds and caches the signing keys of OIDC issuers.
///
/// Only configured issuers are contacted, and only when a token names them, so a node starts while they are down.
package actor IssuerKeys {
    private struct Entry {
        var keys: [JSONValue] = []
        var fetched: ContinuousClock.Instant?
        var attempted: ContinuousClock.Instant?
        var failure: String?
    }

    private static let refreshInterval = Duration.seconds(600)
    /// Tokens with unknown keys cannot make a node fetch more often than this.
    private static let retryInterval = Duration.seconds(10)
    /// How long keys stay in use while their issuer is down.
    private static let ageMax = Duration.seconds(86_400)
    private static let fetchTimeout = Duration.seconds(8)
    static let documentBytesMax = 1 << 20

    private let fetches: SingleFlight<LoginRule.Issuer, Void>
    private let logger: Logger
    private var entries: [LoginRule.Issuer: Entry] = [:]

    init(jobs: TaskRegistry, logger: Logger) {
        fetches = SingleFlight(jobs: jobs)
        self.logger = logger
    }

    /// Returns the JSON Web Keys that may have signed a token.
    func keys(
        for token: TokenClaims, of issuer: LoginRule.Issuer, at now: ContinuousClock.Instant = .now
    )
        async throws(LoginError) -> [String]
    {
        func usable(within age: Duration) -> [String] {
            guard let entry = entries[issuer], let fetched = entry.fetched, now - fetched < age else { return [] }
            let fitting: [JSONValue] = entry.keys.filter { $0["kty"]?.string == token.keyType }
            // OpenID Connect Core §10.1: a token need not name the key if there is only one.
            let isOnly: Bool = token.keyID.isEmpty && fitting.count == 1
            return fitting.filter { isOnly || $0["kid"]?.string ?? "" == token.keyID }.map(\.text)
        }
        if usable(within: Self.refreshInterval).isEmpty {
            if entries[issuer]?.attempted.map({ now - $0 >= Self.retryInterval }) ?? true {
                entries[issuer, default: Entry()].attempted = now
                fetches.start(issuer) { _ in await self.refresh(issuer, at: now) }
            }
            _ = try? await fetches.current(issuer)?.value
        }
        let keys = usable(within: Self.ageMax)
        if keys.isEmpty, let failure = entries[issuer]?.failure {
            throw .unavailable("cannot fetch the keys of \(issuer.url): \(failure); try again later")
        }
        return keys
    }

    private func refresh(_ issuer: LoginRule.Issuer, at now: ContinuousClock.Instant) async {
        do {
            let keys = try await withTimeout(Self.fetchTimeout, orThrow: LoginError.unavailable("timeout")) {
                try await Self.fetch(issuer)
            }
            entries[issuer]?.keys = keys
            entries[issuer]?.fetched = now
            entries[issuer]?.failure = nil
        } catch {
            entries[issuer]?.failure = "\(error)"
            logger.warning("cannot fetch an issuer's keys", metadata: ["issuer": "\(issuer.url)", "error": "\(error)"])
        }
    }

    /// Returns an issuer's discovery document (OpenID Connect Discovery §4).
    static func discover(_ issuer: LoginRule.Issuer, with client: HTTPClient) async throws -> JSONValue {
        let base = issuer.url.hasSuffix("/") ? issuer.url : issuer.url + "/"
        let document = try await get(base + ".well-known/openid-configuration", of: issuer, with: client)
        guard document["issuer"]?.string == issuer.url else {
            let named = ClientIdentity.escaped(document["issuer"]?.string ?? "")
            throw LoginError.unavailable("its discovery document names the issuer \"\(named)\"")
        }
        return document
    }

    private static func fetch(_ issuer: LoginRule.Issuer) async throws -> [JSONValue] {
        let client = HTTPClient()
        defer { client.shutdown() }
        var url = issuer.keysURL
        if url == nil { url = try await discover(issuer, with: client)["jwks_uri"]?.string }
        guard let url, isSecure(url) else { throw LoginError.unavailable("it names no jwks_uri with https") }
        guard let keys = try await get(url, of: issuer, with: client)["keys"]?.elements else {
            throw LoginError.unavailable("\(url) is not a JSON Web Key Set")
        }
        return keys
    }

    /// Whether a URL has TLS or stays on this machine.
    package static func isSecure(_ url: String) -> Bool {
        HTTPAddress(url).map { $0.scheme == "https" || ($0.scheme == "http" && $0.host == "127.0.0.1") } ?? false
    }

    private static func get(
        _ url: String, of issuer: LoginRule.Issuer, with client: HTTPClient
    ) async throws
        -> JSONValue
    {
        var request = HTTPRequest(url: url)
        // A redirect could leave TLS.
        request.followsRedirects = false
        request.trust.authorities = try authorities(of: issuer)
        if let path = issuer.tokenFile {
            let token = TextFile.word(in: String(decoding: try read(path), as: UTF8.self))
            request.set("Authorization", "Bearer " + token)
        }
        let response = try await client.send(request)
        guard response.status == 200 else { throw LoginError.unavailable("\(url) has the status \(response.status)") }
        guard let bytes = try await response.bytes(upTo: documentBytesMax), let json = JSONValue(parsing: bytes) else {
            throw LoginError.unavailable("\(url) is not JSON of at most \(documentBytesMax) bytes")
        }
        return json
    }

    /// Returns the certificates of the CAs that a rule names for its issuer's server.
    static func authorities(of issuer: LoginRule.Issuer) throws -> [UInt8] {
        Array((issuer.authorityText.map { $0 + "\n" } ?? "").utf8) + (try issuer.authority.map(read) ?? [])
    }

    /// Reads a file at each use, because Kubernetes replaces tokens.
    static func read(_ path: String) throws -> [UInt8] {
        do { return Array(try TextFile.read(path, hasFreeText: true).utf8) } catch {
            throw LoginError.unavailable(error.description)
        }
    }
}
