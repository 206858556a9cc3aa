package import ClusterModel
internal import GoFormats

/// The `[login]` table: how a node with the CA's key exchanges OIDC tokens for certificates.
package struct LoginSettings: Sendable, Hashable {
    package static let defaultAudience = "peerbuild"

    package var authorityKey: String?
    package var audience = defaultAudience
    package var lifetime = Duration.seconds(3_600)
    /// The parent of the guests' scopes; nil admits no guests.
    package var guestScope: CacheScope?
    /// The first rule that matches applies.
    package var rules: [LoginRule] = []
    /// The URL of the provider that people sign in with; nil admits only tokens.
    package var issuer: String?
    package var clientID = defaultAudience
    /// Nil for a public client.
    package var clientSecretFile: String?
    package var oauthScopes = ["openid", "profile", "email"]
    package var sessionLifetime = Duration.seconds(12 * 3_600)
    /// The addresses of the client API that a login tells its client.
    package var addresses: [String] = []

    package init() {}

    /// The rules for the people of `issuer`.
    package var signInRules: [LoginRule] { rules.filter(isForSignIn) }

    private func isForSignIn(_ rule: LoginRule) -> Bool { rule.provider == .oidc && rule.issuer.url == issuer }

    /// Whether a client that has logged in as an administrator under `earlier` rules may be unable to do so again.
    ///
    /// Its claims are not known any more, so one of the rules of its provider that gave the role must be left.
    package func locksOut(_ name: String, after earlier: LoginSettings) -> Bool {
        let giving: [LoginRule] = earlier.rules.filter { rule in
            guard let provider = rule.provider else { return false }
            return rule.role == .admin && name.hasPrefix(provider.rawValue + ":")
        }
        return !giving.isEmpty && !giving.contains(where: rules.contains)
    }

    /// The rules that cannot apply, so that their jobs would get what another rule gives.
    package var problems: [String] {
        rules.enumerated().flatMap { index, rule -> [String] in
            var found: [String] = rule.impossibleConditions.map { $0 + ", so it matches no token; correct it" }
            // Providers add claims, so this is no error where a mistake admits nobody.
            if rules.dropFirst(index + 1).contains(where: { $0.issuer.url == rule.issuer.url }) {
                found += rule.doubts.map {
                    $0 + ", so a later rule would apply in its place; correct it, or put it last"
                }
            }
            for (number, earlier) in zip(1..., rules.prefix(index)) {
                if earlier.issuer.url != rule.issuer.url, earlier.bareIssuer == rule.bareIssuer {
                    found.append("spells its issuer differently from rule \(number); use the tokens' iss claim in both")
                }
                // A person gets what all rules give.
                if !isForSignIn(rule), earlier.matchesAll(of: rule) {
                    found.append(
                        "never applies, because rule \(number) matches all its tokens; put it before that rule")
                }
            }
            return found.map { "login.rule number \(index + 1) \($0)" }
        }
    }
}

/// A `[[login.rule]]` table, which maps the claims of an issuer's tokens to a role and a scope.
package struct LoginRule: Sendable, Hashable {
    /// An issuer's URL, and how to fetch its keys.
    package struct Issuer: Sendable, Hashable {
        package var url = ""
        package var keysURL: String?
        package var authority: String?
        /// Like `authority`, as the text of the certificates.
        package var authorityText: String?
        package var tokenFile: String?
    }

    package var provider: TokenProvider?
    package var issuer = Issuer()
    /// The values that claims must have; a trailing `*` matches any text, and an array needs one such element.
    package var claims: [String: String] = [:]
    /// Like `claims`, with values that strangers cannot get; only for `oidc`, whose claims have no known meaning.
    package var owner: [String: String] = [:]
    /// The identity's name after `oidc:`, in which `{CLAIM}` stands for a value; nil is `{sub}`.
    package var name: String?
    package var role = Role.build
    /// A scope in which a name can be `{CLAIM}`, also after one of the `childPrefixes`; `/` is the root.
    package var scope = ""
    /// Whether all its jobs get an untrusted child scope, as pull requests always do; nil if the rule does not say.
    package var isUntrusted: Bool?
    /// The GitHub events whose jobs get `scope` itself instead of a child.
    package var trustedEvents: [String] = []

    /// The starts of the names of scopes that belong to one pull request, run, guest or tag.
    package static let childPrefixes = ScopePolicies.untrustedPrefixes + ["tag-"]

    package init() {}

    /// Why the rule cannot be used, worded to follow its name; nil if it can.
    package var problem: String? {
        guard let provider, !issuer.url.isEmpty, !scope.isEmpty else { return "needs provider, issuer and scope" }
        guard role != .noAccess else { return "needs the role metrics, read, build or admin" }
        guard conditions.allSatisfy({ !$0.value.isEmpty && !$0.value.dropLast().contains("*") }) else {
            return "has a claim that is empty, or has a * that is not at its end"
        }
        guard let names = scopeNames(substituting: { _ in "x" }), CacheScope(names.joined(separator: "/")) != nil else {
            return "has the scope \"\(scope)\", which must be \(CacheScope.syntax); a name can be {CLAIM}, "
                + "pr-{CLAIM}, run-{CLAIM} or tag-{CLAIM}"
        }
        if let problem = trustedEventsProblem { return problem }
        if provider == .oidc { return genericProblem(hasChild: names.contains(where: Self.isChild)) }
        guard owner.isEmpty, name == nil else { return "has owner or name, which only the provider oidc uses" }
        guard claims.contains(where: { provider.limitsOwner(claim: $0.key, pattern: $0.value) }) else {
            return "would admit strangers, because every user of \(issuer.url) can get a token; "
                + "add \(provider.ownerClaimExample) to its claims"
        }
        return nil
    }

    private var trustedEventsProblem: String? {
        guard !trustedEvents.isEmpty else { return nil }
        guard provider == .github else { return "has trusted-events, which only the provider github uses" }
        guard isUntrusted != true else { return "has both trusted-events and untrusted; remove one of them" }
        return trustedEvents.first { !TokenProvider.trustableEvents.contains($0) }.map {
            "has \"\($0)\" in trusted-events, which can only have merge_group and pull_request"
        }
    }

    /// Who can decide the results of its scope because of `trustedEvents`, worded to follow its name.
    package var trustWarning: String? {
        guard !trustedEvents.isEmpty else { return nil }
        let who: String =
            trustedEvents.contains("pull_request")
            ? "everyone who can push a branch, without review," : "approved code, even if it leaves the merge queue,"
        return "lets \(who) decide the results of the scope \(scope), read what its builds made with secrets, and "
            + "replace its saved images"
    }

    private func genericProblem(hasChild: Bool) -> String? {
        if let known = TokenProvider.publicIssuers[issuer.url] {
            return "would not recognize the pull requests of \(issuer.url); use the provider \(known.rawValue)"
        }
        let owning = issuer.url == TokenProvider.buildkiteIssuer ? TokenProvider.buildkiteOwnerClaims : nil
        let limitsOwner = owner.contains { claim, pattern in
            owning?.contains(claim) != false && TokenProvider.oidc.limitsOwner(claim: claim, pattern: pattern)
        }
        guard limitsOwner else {
            return "could admit everyone who gets a token from \(issuer.url); "
                + "add \(owning.map { "an exact " + $0[0] } ?? TokenProvider.oidc.ownerClaimExample) to its owner"
        }
        guard let example = identityName(substituting: { _ in "x" }), example.utf8.allSatisfy(Self.isPlainInName) else {
            return "has the name \"\(name ?? "")\", which must consist of {CLAIM}, letters, digits or any of -_.@/:+|"
        }
        guard hasChild || isUntrusted != nil else {
            return "must say whether its jobs can run the code of strangers; set untrusted to true or false, or end "
                + "its scope with pr-{CLAIM}"
        }
        return nil
    }

    private var conditions: [(key: String, value: String)] { Array(claims) + Array(owner) }

    /// Returns the identity for the claims of a verified token of this rule's issuer; nil if the rule does not match.
    ///
    /// A job with a child scope, or one that `policies` mark as untrusted, gets a name of its own,
    /// so that it can be revoked alone.
    package func identity(
        for token: [String: String], arrays: [String: [String]] = [:], policies: ScopePolicies = ScopePolicies()
    ) throws(LoginError) -> ClientIdentity? {
        guard problem == nil, let job = provider?.job(token) else { return nil }
        let isMatch = conditions.allSatisfy { meets($0, job, arrays) }
        func value(_ claim: String) -> String? { job.claims[claim]?.nonEmpty }
        guard isMatch, var names = scopeNames(substituting: value),
            let rest = provider == .oidc ? identityName(substituting: { value($0).map(Self.namePart) }) : ""
        else { return nil }
        if let child = job.childScope, job.trustableEvent.map(trustedEvents.contains) != true { names.append(child) }
        if isUntrusted == true, CacheScope(names.joined(separator: "/")).map(policies.isUntrusted) != true {
            names.append("run-untrusted")
        }
        let path = names.joined(separator: "/")
        guard let scope = CacheScope(path) else {
            throw .denied("the scope \(path.prefix(300)) must be \(CacheScope.syntax); use a shorter branch or tag")
        }
        let trusted = policies.untrustedAncestor(of: scope)?.parent?.components ?? names
        let child = names.dropFirst(trusted.prefix { !Self.isChild($0) }.count).joined(separator: "/")
        let full = job.name + rest + (child.isEmpty ? "" : "\(BuildIdentity.jobSeparator)\(child)")
        guard job.name.utf8.count + rest.utf8.count <= RevokedIdentity.nameBytesMax else {
            throw .denied(
                "the name \(ClientIdentity.escaped(full)) has more than \(RevokedIdentity.nameBytesMax) bytes; "
                    + "have an administrator use a shorter claim in the rule's name")
        }
        return ClientIdentity(
            name: full, role: child.isEmpty && job.childScope == nil ? role : min(role, .build), scope: scope)
    }

    /// Returns the name that a rule of the provider `oidc` gives to the claims, whether or not they match it.
    func ownerName(for token: [String: String]) -> String? {
        guard let job = provider?.job(token) else { return nil }
        return identityName { job.claims[$0].map(Self.namePart) }.map { job.name + $0 }
    }

    private func meets(
        _ condition: (key: String, value: String), _ job: TokenProvider.Job, _ arrays: [String: [String]]
    ) -> Bool {
        let values = job.claims[condition.key].map { [$0] } ?? (provider == .oidc ? arrays[condition.key] : nil) ?? []
        return values.contains { matchesWildcard(condition.value, $0) }
    }

    /// The claims whose values its scope and name contain.
    private var substitutedClaims: [String] {
        (scope + (provider == .oidc ? name ?? "{sub}" : "")).split(separator: "{", omittingEmptySubsequences: false)
            .dropFirst().map { String($0.prefix { $0 != "}" }) }
    }

    /// Says which claims keep a verified token from the nearest rules, without the values that the rules expect.
    package static func mismatch(of token: TokenClaims, with rules: [LoginRule]) -> String {
        let found = rules.enumerated().filter { $0.element.issuer.url == token.issuer }.map { index, rule in
            guard let provider = rule.provider, let job = provider.job(token.values) else {
                return (distance: Int.max, text: "it lacks the claims of the provider (rule \(index + 1))")
            }
            let unmet = rule.conditions.filter { !rule.meets($0, job, token.arrays) }
            let claims = Set(unmet.map(\.key) + rule.substitutedClaims.filter { job.claims[$0]?.isEmpty != false })
            let isStranger = unmet.contains { provider.limitsOwner(claim: $0.key, pattern: $0.value) }
            let texts = claims.sorted().map { claim in
                job.claims[claim].map { "\(claim) \"\(ClientIdentity.escaped($0))\" does not match" }
                    ?? (token.arrays[claim] == nil ? "\(claim) is missing" : "the array \(claim) does not match")
            }
            return (claims.count + (isStranger ? 100 : 0), texts.joined(separator: " and ") + " (rule \(index + 1))")
        }
        let nearest = found.map(\.distance).min()
        return found.filter { $0.distance == nearest }.prefix(3).map(\.text).joined(separator: "; ")
    }

    /// Throws if the rule might match a token, but needs a claim that the token withholds.
    ///
    /// To take that for a mismatch would let a later, wider rule apply.
    package func requireClaims(in token: TokenClaims) throws(LoginError) {
        guard let job = provider?.job(token.values) else { return }
        let unmet: [String] = conditions.filter { !meets($0, job, token.arrays) }.map(\.key)
        let lacking: [String] = unmet + substitutedClaims.filter { job.claims[$0] == nil }
        guard let claim = lacking.min(), lacking.allSatisfy(token.withholds) else { return }
        throw .denied(
            "the provider has not sent the value of the claim \(claim), for example because it is too long, so the node "
                + "cannot tell whether the login.rule for the scope \(scope) applies; have the provider send only the "
                + "values that the rules use, or base that rule on another claim, such as roles")
    }

    /// Whether it gives an untrusted scope, whatever the values of the claims.
    func confines(in policies: ScopePolicies) -> Bool {
        if isUntrusted == true { return true }
        let names: [String] = scopeNames(substituting: { _ in "x" }) ?? []
        return CacheScope(names.joined(separator: "/")).map(policies.isUntrusted) ?? false
    }

    fileprivate var bareIssuer: String {
        (issuer.url.hasSuffix("/") ? String(issuer.url.dropLast()) : issuer.url).lowercased()
    }

    /// Whether it matches every token that another rule matches.
    fileprivate func matchesAll(of other: LoginRule) -> Bool {
        guard provider == other.provider, issuer == other.issuer else { return false }
        let present: Set<String> = Set(other.substitutedClaims + other.conditions.map(\.key))
        return substitutedClaims.allSatisfy(present.contains)
            && conditions.allSatisfy { own in
                other.conditions.contains { $0.key == own.key && matchesWildcard(own.value, $0.value) }
            }
    }

    /// The parts of a rule that no token meets, worded to follow its name.
    package var impossibleConditions: [String] {
        var found: [String] = conditions.filter { condition in
            [condition.key, condition.value].flatMap { [$0.first, $0.last] }.contains(" ")
        }.map { "has a space around its claim \($0.key) or the value" }.sorted()
        guard provider == .github || provider == .gitlab else { return found }
        for (claim, value) in claims.sorted(by: { $0.key < $1.key }) {
            let isExact: Bool = !value.hasSuffix("*")
            if claim.hasSuffix("_id"), provider?.mayHave(claim: claim) ?? false,
                !value.allSatisfy({ $0.isNumber || $0 == "*" })
            {
                found.append("has a \(claim) that is not a number")
            }
            if claim == "branch" || claim == "tag", value.hasPrefix("refs/") {
                found.append("has a \(claim) that starts with refs/, unlike a name")
            }
            if provider == .github, claim == "ref", isExact, !value.hasPrefix("refs/") {
                found.append("has a ref that does not start with refs/")
            }
            if claim == "repository" || claim == "project_path", isExact, !value.contains("/") {
                found.append("has a \(claim) without its owner")
            }
        }
        if Set(substitutedClaims).union(claims.keys).isSuperset(of: ["branch", "tag"]) {
            found.append("needs both a branch and a tag")
        }
        if issuer.url.hasSuffix("/") { found.append("has an issuer that ends in /, unlike that of its tokens") }
        return found
    }

    /// The claims of a valid rule that its provider is not known to send, worded to follow its name.
    package var doubts: [String] {
        guard let provider else { return [] }
        let unknown = Set(claims.keys).union(substitutedClaims).filter { !provider.mayHave(claim: $0) }
        return unknown.sorted().map { "uses \($0), which is not a known claim of \(provider.rawValue)" }
    }

    private static func isChild(_ name: String) -> Bool { childPrefixes.contains(where: name.hasPrefix) }

    /// Returns the names of the scope; nil if a claim has no value.
    private func scopeNames(substituting value: (String) -> String?) -> [String]? {
        let names = scope == "/" ? [] : scope.split(separator: "/", omittingEmptySubsequences: false)
        let values = names.compactMap { name -> String? in
            // After another text, a value could give the name that a branch has under another rule.
            let prefix = Self.childPrefixes.first(where: name.hasPrefix) ?? ""
            let rest = name.dropFirst(prefix.count)
            guard rest.hasPrefix("{"), rest.hasSuffix("}") else { return String(name) }
            return value(String(rest.dropFirst().dropLast())).map { prefix + Self.scopeName($0) }
        }
        return values.count == names.count ? values : nil
    }

    /// Returns `name` with the values of its claims; nil if a claim has none, or if the name is empty or malformed.
    private func identityName(substituting value: (String) -> String?) -> String? {
        let parts = (name ?? "{sub}").split(separator: "{", omittingEmptySubsequences: false)
        var text = String(parts[0])
        for part in parts.dropFirst() {
            guard let end = part.firstIndex(of: "}"), let claim = value(String(part[..<end])) else { return nil }
            text += claim + part[end...].dropFirst()
        }
        return text.nonEmpty
    }

    private static func isPlainInName(_ byte: UInt8) -> Bool {
        byte.isASCIIAlphanumeric || "-_.@/:+|".utf8.contains(byte)
    }

    /// Encodes a claim's value for a name, with `~XX` for each byte that the audit log or a revocation treats specially.
    private static func namePart(_ value: String) -> String {
        value.utf8.map { isPlainInName($0) ? String(Unicode.Scalar($0)) : "~" + hex($0) }.joined()
    }

    private static func hex(_ byte: UInt8) -> String { String(byte, width: 2, radix: 16) }

    /// Encodes a claim's value as one name of a scope, with `_XX` for each byte that is not allowed.
    ///
    /// Different values give different names, and none gives the name of a pull request, a run, a tag or a guest.
    static func scopeName(_ value: String) -> String {
        let isReserved = (childPrefixes + ["guest", "."]).contains { value.utf8.starts(with: $0.utf8) }
        return value.utf8.enumerated().map { index, byte in
            let isPlain = byte.isASCIIAlphanumeric || "-.".utf8.contains(byte)
            return isPlain && !(isReserved && index == 0) ? String(Unicode.Scalar(byte)) : "_" + hex(byte)
        }.joined()
    }
}

/// Compares bytes; a trailing `*` in the pattern matches any text.
func matchesWildcard(_ pattern: String, _ text: String) -> Bool {
    pattern.utf8.last == UInt8(ascii: "*")
        ? text.utf8.starts(with: pattern.utf8.dropLast()) : text.utf8.elementsEqual(pattern.utf8)
}

/// Whether revoking `pattern` applies to an identity: it matches its name, or that of the job's repository.
func isIdentity(_ name: String, revokedBy pattern: String) -> Bool {
    matchesWildcard(pattern, name) || BuildIdentity.owner(ofJob: name) == pattern
}

/// Why a login failed.
package enum LoginError: Error, Sendable, Hashable, CustomStringConvertible {
    case malformed(String)
    case denied(String)
    /// The same request may succeed later.
    case unavailable(String)

    package var description: String {
        switch self {
        case .malformed(let text), .denied(let text), .unavailable(let text): text
        }
    }
}

/// Returns a certificate in PEM form for a client's public key, which is a SubjectPublicKeyInfo in DER.
package typealias CertificateSigner =
    @Sendable (ClientIdentity, _ publicKey: [UInt8], _ seconds: Int) throws(LoginError) -> String
