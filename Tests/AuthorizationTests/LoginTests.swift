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

    @Test func `only trusted GitHub events get the scope of their branch`() throws {
        let table: [(event: String, ref: String, scope: String?)] = [
            ("push", "refs/heads/main", "shop/main"), ("push", "refs/tags/main", nil),
            ("push", "refs/heads/main/pr-7", "shop/main_2fpr-7"),
            ("pull_request", "refs/pull/7/merge", "shop/main/pr-7"),
            ("pull_request", "refs/heads/main", "shop/main/run-9"),
            ("pull_request_target", "refs/heads/main", "shop/main/run-9"),
            ("issue_comment", "refs/heads/main", "shop/main/run-9"),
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

    @Test func `values of claims neither nest nor collide`() {
        let values = ["a/b", "a_2fb", "a_b", "a-b", "A-b", "..", ".", "é", "pr-7", "_70r-7", "run-1", "guests"]
        let names = values.map(LoginRule.scopeName)
        #expect(Set(names).count == values.count)
        #expect(names.allSatisfy { CacheScope($0)?.components.count == 1 })
        #expect(Set(names).isDisjoint(with: ["pr-7", "run-1", "guests"]))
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

    @Test func `revocations converge, and a clock that is behind can still undo one`() {
        var (first, second) = (RevocationList(), RevocationList())
        _ = first.set("github:acme/*", isRevoked: true, at: 100)
        second.merge(first.entries)
        #expect(second.revokes("github:acme/shop") && !second.revokes("github:acme2/shop"))
        _ = second.set("github:acme/*", isRevoked: false, at: 50)
        _ = first.set("ci", isRevoked: true, at: 100)
        second.merge(first.entries)
        first.merge(second.entries)
        #expect(first == second && first.revokes("ci") && !first.revokes("github:acme/shop"))
    }

    @Test func `the rate limit counts each source in each minute`() {
        var limit = LoginRateLimit()
        let counts = [("a", 0), ("a", 59), ("b", 59), ("a", 60)].map { limit.count($0.0, at: $0.1) }
        #expect(counts == [1, 2, 1, 1])
    }
}
