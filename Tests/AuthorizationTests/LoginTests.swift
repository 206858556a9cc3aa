import ClusterModel
import Testing

@testable import Authorization

@Suite struct LoginTests {
    private func rule(
        _ provider: TokenProvider, _ claims: [String: String], scope: String = "shop/{branch}"
    ) -> LoginRule {
        var rule = LoginRule()
        (rule.provider, rule.issuer.url, rule.claims, rule.scope, rule.role) = (provider, "i", claims, scope, .admin)
        return rule
    }

    @Test func `a rule that admits strangers is refused`() {
        let refused: [(TokenProvider, [String: String])] = [
            (.github, [:]), (.github, ["ref": "refs/heads/main"]), (.github, ["repository": "acme*"]),
            (.github, ["repository": "*/shop"]), (.github, ["repository_id": "1*"]), (.github, ["sub": "repo:*"]),
            (.gitlab, ["ref_protected": "true"]), (.gitlab, ["namespace_path": "acme*"]),
            (.kubernetes, ["serviceaccount": "ci"]), (.kubernetes, ["namespace": "*"]),
        ]
        for (provider, claims) in refused { #expect(rule(provider, claims).problem != nil, "\(claims)") }
        #expect(rule(.github, ["repository": "acme/*"]).problem == nil)
        for scope in ["", "a//b", "a/x{branch}", "a/.."] {
            #expect(rule(.github, ["repository_id": "1"], scope: scope).problem != nil, "\(scope)")
        }
    }

    @Test func `trusted-events gives only the listed events the scope of their base branch, and no administrator`()
        throws
    {
        var trusting = rule(.github, ["repository": "acme/shop"])
        let queue = "refs/heads/gh-readonly-queue/main/pr-7-9f"
        let table: [(trusted: String, event: String, ref: String, scope: String)] = [
            ("merge_group", "merge_group", queue, "shop/main"),
            ("merge_group", "merge_group", "refs/heads/main", "shop/main/run-9"),
            ("merge_group", "pull_request", "refs/pull/7/merge", "shop/main/pr-7"),
            ("pull_request", "pull_request", "refs/pull/7/merge", "shop/main"),
            ("pull_request", "merge_group", queue, "shop/main/run-9"),
            ("pull_request", "pull_request_target", "refs/heads/main", "shop/main/run-9"),
        ]
        for (trusted, event, ref, scope) in table {
            trusting.trustedEvents = [trusted]
            let token = ["repository": "acme/shop", "event_name": event, "ref": ref, "base_ref": "main", "run_id": "9"]
            let identity = try trusting.identity(for: token)
            #expect(identity?.scope.path == scope && identity?.role == .build)
        }
        #expect(trusting.trustWarning?.contains("without review") == true)
        trusting.isUntrusted = true
        #expect(trusting.problem?.contains("both") == true)
        trusting.isUntrusted = nil
        trusting.trustedEvents = ["workflow_run"]
        #expect(trusting.problem?.contains("\"workflow_run\"") == true)
        var other = rule(.gitlab, ["project_id": "1"])
        other.trustedEvents = ["merge_group"]
        #expect(other.problem?.contains("only the provider github") == true)
    }

    @Test func `only trusted GitHub events get the scope of their branch`() throws {
        let table: [(event: String, ref: String, scope: String?)] = [
            ("push", "refs/heads/main", "shop/main"), ("push", "refs/tags/main", nil),
            ("push", "refs/heads/main/pr-7", "shop/main_2fpr-7"),
            ("pull_request", "refs/pull/7/merge", "shop/main/pr-7"),
            ("pull_request", "refs/heads/main", "shop/main/run-9"),
            ("pull_request_target", "refs/heads/main", "shop/main/run-9"),
            ("issue_comment", "refs/heads/main", "shop/main/run-9"),
            ("merge_group", "refs/heads/gh-readonly-queue/main/pr-7-9f", "shop/main/run-9"),
            ("merge_group", "refs/heads/gh-readonly-queue/a/b/pr-7-9f", "shop/a_2fb/run-9"),
            ("workflow_run", "refs/heads/main", "shop/main/run-9"), ("new", "refs/heads/main", "shop/main/run-9"),
        ]
        for (event, ref, scope) in table {
            let token = [
                "repository": "acme/shop", "event_name": event, "ref": ref, "base_ref": "main", "run_id": "9",
                "branch": "forged",
            ]
            let identity = try rule(.github, ["repository": "acme/shop"]).identity(for: token)
            #expect(identity?.scope.path == scope)
            #expect((identity?.role == .admin) == (event == "push" && scope != nil))
            #expect(try rule(.github, ["repository": "acme/sho"]).identity(for: token) == nil)
        }
    }

    @Test func `a merge request from a branch named main does not get the scope of main`() throws {
        let table = [
            "push": "shop/main", "merge_request_event": "shop/main/pr-5-main", "parent_pipeline": "shop/main/run-9",
        ]
        for (source, scope) in table {
            let token = [
                "project_path": "acme/shop", "pipeline_source": source, "pipeline_id": "9", "ref": "main",
                "ref_type": "branch", "user_id": "5",
            ]
            #expect(try rule(.gitlab, ["project_path": "acme/*"]).identity(for: token)?.scope.path == scope)
        }
    }

    private func githubJob(_ event: String, _ ref: String, _ rule: LoginRule) throws -> ClientIdentity? {
        try rule.identity(for: [
            "repository": "acme/shop", "event_name": event, "ref": ref, "base_ref": "main", "run_id": "9", "tag": "v0",
        ])
    }

    @Test func `an untrusted rule gives an untrusted scope inside a team with a reserved name`() throws {
        var untrusted = rule(.github, ["repository": "acme/shop"], scope: "pr-tools/main")
        untrusted.isUntrusted = true
        var policies = ScopePolicies()
        policies.tables[try #require(ScopePattern("pr-tools")), default: ScopePolicy()].isUntrusted = false
        let token = ["repository": "acme/shop", "event_name": "push", "ref": "refs/heads/main", "run_id": "9"]
        #expect(try untrusted.identity(for: token, policies: policies)?.scope.path == "pr-tools/main/run-untrusted")
    }

    @Test func `an untrusted job can be revoked alone, and with its repository`() throws {
        var untrusted = rule(.github, ["repository": "acme/shop"])
        let jobs = [
            ("push", "refs/heads/main"), ("pull_request", "refs/pull/7/merge"), ("pull_request", "refs/pull/70/merge"),
            ("issue_comment", "refs/heads/main"),
        ]
        var clients = try jobs.map { try #require(try githubJob($0.0, $0.1, untrusted)) }
        untrusted.isUntrusted = true
        clients.append(try #require(try githubJob("push", "refs/heads/main", untrusted)))
        #expect(
            clients.map(\.name) == ["", "#pr-7", "#pr-70", "#run-9", "#run-untrusted"].map { "github:acme/shop" + $0 })

        let table = [
            "github:acme/shop#pr-7": [1], "github:acme/shop#pr-*": [1, 2], "github:acme/shop#*": [1, 2, 3, 4],
            "github:acme/shop": [0, 1, 2, 3, 4], "github:acme/*": [0, 1, 2, 3, 4], "github:acme/sho": [],
        ]
        for (pattern, expected) in table {
            var list = EntryTable<RevokedIdentity>()
            list.merge([RevokedIdentity(name: pattern, generation: 1, isRevoked: true)])
            #expect(clients.indices.filter { list.revokes(clients[$0].name) } == expected, "\(pattern)")
            #expect(clients.indices.filter { clients[$0].isMatched(by: pattern) } == expected, "\(pattern)")
            let tokens = try clients.map {
                try AccessToken(for: $0, scope: $0.scope, repositories: [], seconds: 9, at: 0)
            }
            #expect(tokens.indices.filter { list.revokes(tokens[$0].identity.name) } == expected, "\(pattern)")
        }
    }

    @Test func `a job in a scope that a table marks as untrusted has its own name`() throws {
        var (policies, policy) = (ScopePolicies(), ScopePolicy())
        policy.isUntrusted = true
        policies.tables[try #require(ScopePattern("shop/bot-*"))] = policy
        let names = try ["main", "bot-1"].map { branch in
            let token = ["repository": "a/b", "event_name": "push", "ref": "refs/heads/" + branch, "run_id": "9"]
            return try rule(.github, ["repository": "a/b"]).identity(for: token, policies: policies)?.name
        }
        #expect(names == ["github:a/b", "github:a/b#bot-1"])
    }

    @Test func `no rule gives a tag the scope of a branch`() throws {
        let releases = rule(.github, ["repository": "acme/shop", "tag": "v*"], scope: "shop/main")
        let release = try githubJob("release", "refs/tags/v1.2", releases)
        #expect(release?.scope.path == "shop/main/tag-v1.2" && release?.name == "github:acme/shop#tag-v1.2")
        #expect(try githubJob("push", "refs/heads/v1.2", releases) == nil)
        #expect(try githubJob("create", "refs/tags/v1.2", releases)?.scope.path == "shop/main/run-9")

        let token = [
            "project_path": "acme/shop", "pipeline_source": "push", "pipeline_id": "9", "ref": "main",
            "ref_type": "tag",
        ]
        for scope in ["shop/main", "shop/{ref}", "shop/{tag}"] {
            let tag = try rule(.gitlab, ["project_path": "acme/shop", "ref": "main"], scope: scope).identity(for: token)
            #expect(tag?.scope.path == "shop/main/tag-main" && tag?.role == .build)
        }
    }

    private func generic(_ change: (inout LoginRule) -> Void = { _ in }) -> LoginRule {
        var rule = rule(.oidc, [:], scope: "shop/{user}")
        (rule.owner, rule.isUntrusted) = (["realm.roles": "shop"], false)
        change(&rule)
        return rule
    }

    private func identity(_ claims: String, _ rule: LoginRule) throws -> ClientIdentity? {
        let token = try TokenClaims(
            header: Array(#"{"alg":"RS256"}"#.utf8), payload: Array(#"{"iss":"i","exp":9,"sub":"s",\#(claims)}"#.utf8))
        return try rule.identity(for: token.values, arrays: token.arrays)
    }

    @Test func `a generic rule must name its owner, and say which jobs are untrusted`() {
        #expect(generic().problem == nil)
        #expect(generic { $0.owner = ["sub": "https://ci/job/shop/*"] }.problem == nil)
        #expect(generic { ($0.isUntrusted, $0.scope) = (nil, "shop/pr-{id}") }.problem == nil)
        let refused: [(inout LoginRule) -> Void] = [
            { ($0.claims, $0.owner) = ($0.owner, [:]) }, { $0.owner = ["groups": "*"] },
            { $0.owner = ["groups": "/*"] },
            { $0.owner = ["groups": "shop*"] }, { $0.owner = ["sub": "https://*"] },
            { $0.owner = ["aud": "peerbuild"] },
            { $0.owner = ["email_verified": "true"] }, { $0.isUntrusted = nil }, { $0.name = "" }, { $0.name = "{a" },
            { $0.name = "a#{b}" }, { $0.scope = "shop/x-{user}" }, { $0.issuer.url = "https://gitlab.com" },
            { ($0.issuer.url, $0.owner) = ("https://agent.buildkite.com", ["pipeline_slug": "shop"]) },
            { ($0.provider, $0.claims) = (.github, ["repository_id": "1"]) },
        ]
        for (index, change) in refused.enumerated() { #expect(generic(change).problem != nil, "\(index)") }
    }

    @Test func `a generic rule reads nested claims and arrays`() throws {
        let table: [(claims: String, scope: String?)] = [
            (#""user":"ann","realm":{"roles":["a","shop"]}"#, "shop/ann"),
            (#""user":7,"realm":{"roles":"shop"}"#, "shop/7"),
            (#""user":"pr-1","realm":{"roles":["shop"]}"#, "shop/_70r-1"),
            (#""user":"ann","realm":{"roles":["shop2",["shop"],{"shop":"shop"}]}"#, nil),
            (#""user":"ann","realm":{"roles":[]}"#, nil), (#""user":"ann","roles":["shop"]"#, nil),
            (#""user":["ann"],"realm":{"roles":["shop"]}"#, nil),
            (#""user":"ann","realm":{"roles":["a"]},"realm.roles":"shop""#, nil),
            (#""realm.roles":"shop","user":"ann","realm":{"roles":["a"]}"#, nil),
        ]
        for (claims, scope) in table { #expect(try identity(claims, generic())?.scope.path == scope, "\(claims)") }
    }

    @Test func `a claim cannot give a generic login the name of another client`() throws {
        let rule = generic { ($0.name, $0.scope) = ("ci/{user}", "shop/main/pr-{id}") }
        let client = try identity(#""user":"a#b*\n~","id":"x/y","realm":{"roles":["shop"]}"#, rule)
        #expect(client?.name == "oidc:ci/a~23b~2a~0a~7e#pr-x_2fy" && client?.role == .build)
        #expect(try identity(#""user":"ann","realm":{"roles":["shop"]}"#, generic())?.name == "oidc:s")
        #expect(throws: LoginError.self) {
            try identity(#""user":"\#(String(repeating: "a", count: 300))","id":1,"realm":{"roles":["shop"]}"#, rule)
        }
    }

    @Test func `a refusal names the claims of the nearest rules, but not their values`() throws {
        let rules = [
            rule(.github, ["repository_id": "2"]), rule(.github, ["repository_id": "1"]),
            rule(.github, ["repository_id": "1", "tag": "v*"], scope: "shop"),
        ]
        let payload = """
            {"iss":"i","exp":9,"repository":"a/b","repository_id":"1","event_name":"push","run_id":"9","ref":"refs/tags/1.0"}
            """
        let token = try TokenClaims(header: Array(#"{"alg":"RS256"}"#.utf8), payload: Array(payload.utf8))
        #expect(
            LoginRule.mismatch(of: token, with: rules)
                == #"branch is missing (rule 2); tag "1.0" does not match (rule 3)"#)
    }

    @Test func `slips in rules and in revoked names are noticed`() {
        var slipped = rule(.github, ["repository_id": "acme/shop", "tags": "v*"], scope: "shop/{brnach}")
        slipped.issuer.url += "/"
        #expect(slipped.doubts.count == 2)
        #expect(slipped.impossibleConditions.count == 2)
        #expect(rule(.github, ["repository_id": "1", "tag": "v*"]).doubts == [] && generic().doubts == [])
        let slips = ["acme/shop#pr-9", "shop/main/pr-9", "github:acme/shop#9", "github:acme/shop/pr-9", "acme/shop"]
        #expect(slips.filter(RevokedIdentity.isMistakenLogin) == slips)
        let names = ["ci", "guest:*", "github:acme/*", "github:acme/shop#pr-9", "github:acme/shop#*", "gitlab:a/b/c"]
        #expect(names.filter(RevokedIdentity.isMistakenLogin) == [])
    }

    @Test func `values of claims neither nest nor collide`() {
        let values = [
            "a/b", "a_2fb", "a_b", "a-b", "A-b", "..", ".", "é", "pr-7", "_70r-7", "run-1", "guests", "tag-1",
        ]
        let names = values.map(LoginRule.scopeName)
        #expect(Set(names).count == values.count)
        #expect(names.allSatisfy { CacheScope($0)?.components.count == 1 })
        #expect(Set(names).isDisjoint(with: ["pr-7", "run-1", "guests", "tag-1"]))
    }

    @Test func `the scope in an external certificate can only narrow the mapped one`() throws {
        var mapping = RoleMapping()
        mapping.scopes = [try #require(ScopeRule("shop/main:OU=shop"))]
        let table: [(String, String?)] = [
            ("", "shop/main"), ("shop", "shop/main"), ("shop/main/x", "shop/main/x"), ("bank", nil),
        ]
        for (embedded, expected) in table {
            let uri = ClientCertificate.uri(role: .build, scope: try #require(CacheScope(embedded)))
            let identity = mapping.identity(
                of: ClientCertificate(
                    fields: [.organizationalUnit: ["shop"], .uri: [uri]], expiry: 9, isFromClusterCA: false,
                    hasServerKey: false))
            let isDenied = identity.denial(of: "m", needing: .read, at: 0) != nil
            #expect((isDenied ? nil : identity.scope.path) == expected)
        }
    }

    @Test func `a client knows which revocations would lock it out`() {
        let admin = ClientIdentity(name: "ops-1", role: .admin)
        #expect(["*", "ops-*", "ops-1", "ops", "ci"].map(admin.isMatched) == [true, true, true, false, false])
        #expect(!ClientIdentity.unauthenticatedAdmin.isMatched(by: "*"))
    }

    @Test func `a clock that is behind can still undo a revocation, but not an equally new one`() throws {
        var list = EntryTable<RevokedIdentity>()
        let revoked = try #require(list.entry(for: "github:acme/*", isRevoked: true, at: 100))
        list.merge([try RevokedIdentity(decoding: revoked.encoded)])
        #expect(list.revokes("github:acme/shop") && !list.revokes("github:acme2/shop"))
        let restored = try #require(list.entry(for: "github:acme/*", isRevoked: false, at: 50))
        list.merge([restored, revoked])
        #expect(!list.revokes("github:acme/shop"))
        list.merge([RevokedIdentity(name: "github:acme/*", generation: restored.generation, isRevoked: true), restored])
        #expect(list.revokes("github:acme/shop"))
    }

    @Test func `the rate limit counts each source in each minute`() {
        var limit = LoginRateLimit()
        let counts = [("a", 0), ("a", 59), ("b", 59), ("a", 60)].map { limit.count($0.0, at: $0.1) }
        #expect(counts == [1, 2, 1, 1])
    }
}
