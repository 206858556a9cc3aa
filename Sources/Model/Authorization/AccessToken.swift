package import ClusterModel

/// What a token permits: to pull saved images or to open the dashboard, as a reader in one scope, for a limited time.
///
/// Nodes store no tokens. The text of a token has these claims and their signature.
package struct AccessToken: Sendable, Hashable {
    /// What a token is signed for; it is invalid for anything else.
    package enum Purpose: String, Sendable, CaseIterable {
        case pull, dashboard
    }

    /// The longest lifetime, which equals the default grace period of a retired cluster key.
    package static let secondsMax = 24 * 3600
    /// With both limits, a token fits into a header of 8 KiB, which proxies accept.
    private static let repositoriesMax = 16
    private static let repositoryBytesMax = 255

    /// The name of the client that requested it, whose revocation also applies to the token.
    package let name: String
    package let scope: CacheScope
    /// The further scopes of a sign-in.
    package private(set) var otherScopes: [CacheScope] = []
    /// The key of its `SignInRecord`; nil unless a person has signed in.
    package private(set) var signIn: String?
    /// The only repositories that it is valid for; empty for all.
    package let repositories: [String]
    /// The Unix time after which it is refused.
    package let expiry: Int

    /// A request for a token that cannot be granted.
    package struct Invalid: Error, Hashable, CustomStringConvertible {
        package let description: String
    }

    /// Creates a client's token for a scope that the client may see; it does not outlive the client's certificate.
    package init(
        for client: ClientIdentity, scope: CacheScope, repositories: [String], seconds: Int, at now: Int
    ) throws(Invalid) {
        guard (1...Self.secondsMax).contains(seconds) else {
            throw Invalid(description: "--ttl must be between 1s and 24h; request new tokens regularly")
        }
        guard repositories.count <= Self.repositoriesMax else {
            throw Invalid(description: "--repository: a token has at most \(Self.repositoriesMax); request several")
        }
        if let invalid = repositories.first(where: { !Self.isRepository($0) }) {
            throw Invalid(
                description: "--repository: \"\(ClientIdentity.escaped(invalid))\" must be a name without a host or "
                    + "a tag, such as team/app")
        }
        name = client.name
        self.scope = scope
        self.repositories = repositories
        expiry = min(now + seconds, client.expiry)
    }

    /// Creates the dashboard token of a sign-in, for all scopes that the person may see.
    package init(for person: Person, signIn: SignInRecord) {
        let scopes = person.visibleScopes
        name = person.name
        scope = scopes[0]
        otherScopes = Array(scopes.dropFirst())
        self.signIn = signIn.key
        repositories = []
        expiry = signIn.expiry
    }

    /// The bytes that are signed: one field on each line, and last the name, which may contain anything.
    package var claims: [UInt8] {
        let first = (["\(expiry)"] + (signIn.map { [$0] + otherScopes.map(\.path) } ?? [])).joined(separator: " ")
        return Array("\(first)\n\(scope.path)\n\(repositories.joined(separator: " "))\n\(name)".utf8)
    }

    /// Decodes `claims`, whose signature the caller must have verified.
    package init?(claims: [UInt8]) {
        let fields = claims.split(separator: UInt8(ascii: "\n"), maxSplits: 3, omittingEmptySubsequences: false)
            .map { String(decoding: $0, as: UTF8.self) }
        let first = fields[0].split(separator: " ").map(String.init)
        guard fields.count == 4, let expiry = Int(first.first ?? ""), let scope = CacheScope(fields[1]) else {
            return nil
        }
        name = fields[3]
        self.scope = scope
        self.expiry = expiry
        signIn = first.dropFirst().first
        otherScopes = first.dropFirst(2).compactMap { CacheScope($0) }
        repositories = fields[2].split(separator: " ").map(String.init)
    }

    /// The identity of whoever presents it.
    package var identity: ClientIdentity {
        var identity = ClientIdentity(name: name, role: .read, scope: scope, expiry: expiry)
        identity.otherScopes = otherScopes
        return identity
    }

    /// Decides a pull from a repository, or with nil for `/v2/` itself, at a Unix time.
    package func access(to repository: String?, at now: Int) -> PullAccess {
        guard now <= expiry else {
            return .unauthorized("the pull token has expired; get a new one with `peerbuild image token`")
        }
        guard let repository, !repositories.isEmpty, !repositories.contains(repository) else { return .allowed(scope) }
        return .denied(
            "the pull token is limited to \(repositories.joined(separator: ", ")); get one for "
                + "\(ClientIdentity.escaped(repository)) with `peerbuild image token`")
    }

    /// Returns why it no longer opens the dashboard at a Unix time, or nil if it does.
    package func dashboardDenial(at now: Int) -> String? {
        now <= expiry ? nil : "the \(signIn == nil ? "dashboard link" : "sign-in") has expired"
    }

    private static func isRepository(_ text: String) -> Bool {
        (1...repositoryBytesMax).contains(text.utf8.count)
            && text.allSatisfy { $0.isASCII && ($0.isLowercase || $0.isNumber || "._-/".contains($0)) }
    }
}
