import ClusterModel
import Testing

@testable import Authorization

@Suite struct PersonTests {
    private func person(
        groups: String, rules: [(group: String, role: Role, scope: String)], revoked: String = ""
    ) throws -> Person {
        try person(claims: #""groups":[\#(groups)]"#, rules: rules, revoked: revoked)
    }

    /// The rule for the group `tenant` needs the claim `tid` instead.
    private func person(
        claims members: String, rules: [(group: String, role: Role, scope: String)], revoked: String = ""
    ) throws -> Person {
        var settings = LoginSettings()
        settings.issuer = "i"
        settings.rules = rules.map { group, role, scope in
            var rule = LoginRule()
            rule.provider = .oidc
            rule.issuer.url = group == "elsewhere" ? "another" : "i"
            rule.owner = [group == "tenant" ? "tid" : "groups": group]
            rule.name = group + "/{sub}"
            rule.role = role
            rule.scope = scope
            rule.isUntrusted = group == "contractors"
            return rule
        }
        var claims = TokenClaims(issuer: "i", subject: "ann")
        try claims.add(userInfo: Array(#"{"sub":"ann",\#(members)}"#.utf8))
        return try Person(claims, settings: settings, policies: ScopePolicies()) { $0 == revoked }
    }

    @Test func `no rule applies below one for an untrusted scope`() throws {
        let ann = try person(
            groups: #""shop","contractors""#, rules: [("contractors", .build, "shop"), ("shop", .build, "shop")])
        #expect(ann.grants.map(\.scope) == ["shop/run-untrusted"])
    }

    @Test(arguments: [#""_claim_names":{"groups":"src1"}"#, #""hasgroups":true"#])
    func `withheld groups do not lead past a rule that confines`(marker: String) throws {
        let claims: String = #""tid":"tenant","# + marker
        #expect(throws: LoginError.self) {
            try person(claims: claims, rules: [("contractors", .build, "shop"), ("tenant", .build, "shop")])
        }
        #expect(throws: LoginError.self) {
            try person(claims: claims, rules: [("interns", .build, "shop/run-{sub}"), ("tenant", .build, "shop")])
        }
        let ann: Person = try person(claims: claims, rules: [("bank", .build, "bank"), ("tenant", .build, "shop")])
        #expect(ann.grants.map(\.scope) == ["shop"])
    }

    @Test(arguments: [
        (#""_claim_names":{"org":"s"}"#, true), (#""org.team":"a","org":{"team":"b"}"#, true),
        (#""_claim_names":{"org":"s"},"org":{"team":"b"}"#, false), (#""_claim_names":{"other":"s"}"#, false),
    ])
    func `a job's rule is not skipped for a claim whose value is unknown`(members: String, isRefused: Bool) throws {
        var rule: LoginRule = LoginRule()
        rule.provider = .oidc
        rule.owner = ["org.team": "a"]
        let token: TokenClaims = try TokenClaims(
            header: Array(#"{"alg":"RS256"}"#.utf8), payload: Array(#"{"iss":"i","exp":1,"sub":"a",\#(members)}"#.utf8))
        let isAccepted: Bool = (try? rule.requireClaims(in: token)) != nil
        #expect(isAccepted == !isRefused)
    }

    @Test func `a person who has gained a scope is not within the earlier sign-in`() throws {
        let rules: [(String, Role, String)] = [("shop", .build, "shop"), ("bank", .build, "bank")]
        let narrow: Person = try person(groups: #""shop""#, rules: rules)
        let wide: Person = try person(groups: #""shop","bank""#, rules: rules)
        #expect(narrow.isWithin(wide))
        #expect(!wide.isWithin(narrow))
    }

    @Test func `a revoked person who leaves a group does not return under another rule's name`() throws {
        let rules: [(String, Role, String)] = [("shop", .build, "shop"), ("bank", .build, "bank")]
        #expect(try person(groups: #""bank""#, rules: rules, revoked: "oidc:shop/bob").name == "oidc:bank/ann")
        #expect(throws: LoginError.self) { try person(groups: #""bank""#, rules: rules, revoked: "oidc:shop/ann") }
    }

    @Test func `a person sees the scopes of all matching rules, and builds in the first, under one name`() throws {
        let ann = try person(
            groups: #""shop","bank","elsewhere","monitor""#,
            rules: [
                ("elsewhere", .admin, "/"), ("monitor", .metrics, "/"), ("shop", .read, "shop"),
                ("shop", .build, "shop/main/{sub}"), ("bank", .build, "bank"), ("mail", .build, "mail"),
            ])
        #expect(ann.visibleScopes.map(\.path) == ["bank", "shop"])
        #expect(try ann.identity(in: nil).owner == "build shop/main/ann oidc:shop/ann")
        #expect(try ann.identity(in: "shop").owner == "read shop oidc:shop/ann")
        #expect(try ann.identity(in: "bank").owner == "build bank oidc:shop/ann")
        for scope in ["mail", "/", "shop/main"] { #expect(throws: LoginError.self) { try ann.identity(in: scope) } }

        let token = AccessToken(for: ann, signIn: SignInRecord(key: "k", name: ann.name, expiry: 9))
        #expect(AccessToken(claims: token.claims) == token && token.identity.role == .read)
    }

    @Test func `the UserInfo response replaces no claim of the ID token`() throws {
        var claims = try TokenClaims(
            header: Array(#"{"alg":"RS256"}"#.utf8),
            payload: Array(#"{"iss":"i","exp":1,"sub":"a","groups":["x"]}"#.utf8))
        try claims.add(userInfo: Array(#"{"sub":"a","groups":"y","team":"z","azp":"job"}"#.utf8))
        #expect(claims.values["azp"] == nil)
        #expect(claims.arrays["groups"] == ["x"] && claims.values["groups"] == nil && claims.values["team"] == "z")
    }

    @Test func `a sign-out supersedes its sign-in, and one person cannot fill the table`() throws {
        let records = (0...SignInRecord.perNameMax).map {
            SignInRecord(key: "\($0)", name: "a", expiry: 9, approval: [1])
        }
        #expect(try SignInRecord(decoding: records[0].encoded) == records[0])
        var table = EntryTable<SignInRecord>()
        table.merge([records[0].ended] + records.dropLast())
        #expect(table["0"]?.hasEnded == true)
        #expect(throws: LoginError.self) { try table.admit(records[SignInRecord.perNameMax]) }
        try table.admit(SignInRecord(key: "new", name: "b", expiry: 9))
    }
}
