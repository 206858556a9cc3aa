internal import GoFormats

/// The decoded header and payload of an OIDC token, whose signature the caller must verify.
package struct TokenClaims: Sendable {
    /// The accepted signature algorithms, with the type of key that each needs.
    private static let keyTypes: [String: String] = [
        "RS256": "RSA", "RS384": "RSA", "RS512": "RSA", "PS256": "RSA", "PS384": "RSA", "PS512": "RSA", "ES256": "EC",
        "ES384": "EC", "ES512": "EC", "EdDSA": "OKP", "Ed25519": "OKP",
    ]
    /// The claims that describe a token and not a person; rules for jobs rely on them.
    private static let protocolClaims: Set = ["iss", "aud", "azp", "client_id", "acr", "amr"]
    private static let clockSkewSeconds: Int64 = 60
    /// Each member repeats the name of its object, so long names would multiply the size of a token.
    private static let nameBytesMax = 256

    package let keyID: String
    package let keyType: String
    package let issuer: String
    /// The claims that are strings, integers or Booleans; dots join the names of a nested one.
    package private(set) var values: [String: String] = [:]
    /// The claims that are arrays, with their elements of those types.
    package private(set) var arrays: [String: [String]] = [:]
    /// The names that two claims have.
    private var ambiguous: Set<String> = []
    package let audiences: [String]
    private let expiry: Int64
    private let start: Int64

    package init(header: [UInt8], payload: [UInt8]) throws(LoginError) {
        guard let header = JSONValue(parsing: header), let payload = JSONValue(parsing: payload),
            let algorithm = header["alg"]?.string, header["crit"] == nil, let issuer = payload["iss"]?.string,
            let expiry = Self.seconds(payload["exp"]), let start = Self.seconds(payload["nbf"] ?? .integer(0))
        else { throw .malformed("the token is not an OIDC token with alg, iss and exp") }
        guard let keyType = Self.keyTypes[algorithm] else {
            throw .denied("the token has the algorithm \(ClientIdentity.escaped(algorithm)); use RS256 or ES256")
        }
        self.keyType = keyType
        self.issuer = issuer
        self.expiry = expiry
        self.start = start
        keyID = header["kid"]?.string ?? ""
        audiences = payload["aud"].map { ($0.elements ?? [$0]).compactMap(\.string) } ?? []
        add(payload)
    }

    /// Creates a person's claims for a renewal in which the provider has sent no ID token.
    package init(issuer: String, subject: String) {
        self.issuer = issuer
        keyID = ""
        keyType = ""
        audiences = []
        expiry = 0
        start = 0
        values["sub"] = subject
    }

    /// Adds the claims of a UserInfo response that the ID token lacks (OpenID Connect Core §5.3.2).
    package mutating func add(userInfo: [UInt8]) throws(LoginError) {
        guard let info = JSONValue(parsing: userInfo), let subject = info["sub"]?.string else {
            throw .denied("the provider's UserInfo response is not JSON with a sub claim; turn off its signing")
        }
        guard subject.utf8.elementsEqual(values["sub"]?.utf8 ?? "".utf8) else {
            throw .denied("the provider's UserInfo response is about another person than the ID token")
        }
        add(.object(info.members.filter { !Self.protocolClaims.contains($0.name) }))
    }

    private mutating func add(_ claims: JSONValue) {
        let known = Set(values.keys).union(arrays.keys)
        var seen: Set<String> = []
        var pending = claims.members
        while let claim = pending.popLast() {
            guard claim.name.utf8.count <= Self.nameBytesMax else { continue }
            pending += claim.value.members.map { .init(claim.name + "." + $0.name, $0.value) }
            guard !known.contains(claim.name) else { continue }
            // A name that two claims have, such as "a.b" and b in a, has no value.
            let isFirst = seen.insert(claim.name).inserted
            if !isFirst { ambiguous.insert(claim.name) }
            values[claim.name] = isFirst ? Self.text(of: claim.value) : nil
            arrays[claim.name] = isFirst ? claim.value.elements?.compactMap(Self.text) : nil
        }
    }

    /// Whether the subject has a claim whose value this token does not tell.
    ///
    /// An issuer can refer to another source for it (OpenID Connect Core §5.6.2), as Entra ID does for the groups of
    /// whoever has more than 200. In some tokens, it only says `hasgroups`.
    func withholds(_ claim: String) -> Bool {
        guard values[claim] == nil, arrays[claim] == nil else { return false }
        let outermost: Substring = claim.prefix { $0 != "." }
        let isElsewhere: Bool = values["_claim_names." + claim] != nil || values["_claim_names." + outermost] != nil
        return isElsewhere || ambiguous.contains(claim) || claim == "groups" && values["hasgroups"] == "true"
    }

    /// Reads a NumericDate, which may have a fraction (RFC 7519 §2).
    private static func seconds(_ value: JSONValue?) -> Int64? {
        switch value {
        case .integer(let seconds): seconds
        case .number(let seconds): Int64(exactly: seconds.rounded(.down))
        default: nil
        }
    }

    private static func text(of value: JSONValue) -> String? {
        switch value {
        case .string(let text): text
        case .integer, .boolean: value.text
        default: nil
        }
    }

    /// Checks an ID token (OpenID Connect Core §3.1.3.7) at a Unix time; `nonce` is nil for a renewal.
    package func check(client: String, nonce: String?, at now: Int64) throws(LoginError) {
        try check(audience: client, at: now)
        guard values["azp"] ?? (audiences.count == 1 ? client : "") == client else {
            throw .denied("the ID token has another authorized party (azp) than the audience \"\(client)\"")
        }
        guard nonce == nil || values["nonce"] == nonce else {
            throw .denied("the ID token has the nonce of another sign-in; sign in again")
        }
        guard values["sub"]?.isEmpty == false else { throw .denied("the ID token has no sub claim") }
    }

    /// Checks that the token is meant for the audience and valid at a Unix time.
    package func check(audience: String, at now: Int64) throws(LoginError) {
        guard audiences.contains(audience) else {
            let given = ClientIdentity.escaped(audiences.joined(separator: "+"))
            throw .denied("the token has the audience \"\(given)\"; request one for the audience \"\(audience)\"")
        }
        guard now - Self.clockSkewSeconds < expiry else { throw .denied("the token has expired; request a new one") }
        guard now + Self.clockSkewSeconds >= start else {
            throw .denied("the token is not valid yet; check the clocks of the node and of the issuer")
        }
    }
}
