internal import Authorization
internal import ClusterModel
internal import Daemon
internal import Foundation
internal import Testing

@testable internal import PeerBuild

/// The rules of docs/how-to/secure/roles.md, with tokens in the formats that the vendors document.
struct LoginExampleTests {
    /// Returns the name and the scope that the first matching rule gives.
    private func login(_ issuer: String, _ claims: String) throws -> String? {
        let page = URL(filePath: #filePath).appending(path: "../../../docs/how-to/secure/roles.md").standardized
        let blocks = try String(contentsOf: page, encoding: .utf8).components(separatedBy: "```")
        let toml = blocks.filter { $0.hasPrefix("toml") }.map { $0.dropFirst("toml".count) }.joined()
        let rules = try #require(try ConfigurationFile.parse(toml, path: "oidc.md").loginRules)
        let token = try TokenClaims(
            header: Array(#"{"alg":"RS256"}"#.utf8), payload: Array(#"{"iss":"\#(issuer)","exp":9,\#(claims)}"#.utf8))
        return try rules.filter { $0.issuer.url == issuer }
            .compactMap { try $0.identity(for: token.values, arrays: token.arrays) }.first.map {
                "\($0.name) \($0.scope)"
            }
    }

    @Test func `a claim can be a number, and an error names the line of its own rule`() throws {
        let rule =
            "[[login.rule]]\nprovider = 'github'\nissuer = 'https://a'\nscope = 'a'\nclaims = { repository_id = 1001 }\n"
        #expect(try ConfigurationFile.parse(rule, path: "f").loginRules?.first?.claims == ["repository_id": "1001"])
        let error = #expect(throws: ConfigurationError.self) {
            _ = try ConfigurationFile.parse(rule + rule.replacing("1001", with: "[1]"), path: "f")
        }
        #expect(error?.problems.map { $0.prefix(23) } == ["f:10: login.rule.claims"])
    }

    @Test func `the GitLab example admits release tags`() throws {
        func tag(_ name: String) throws -> String? {
            try login(
                "https://gitlab.com",
                #""project_id":"42","project_path":"a/b","pipeline_source":"push","pipeline_id":"1","ref_type":"tag","#
                    + #""ref":"\#(name)""#)
        }
        #expect(try tag("v1") == "gitlab:a/b#tag-v1 bank/main/tag-v1")
        #expect(try tag("main") == nil)
    }

    @Test func `the Keycloak and Okta examples admit only the team`() throws {
        let (keycloak, okta) = ("https://keycloak.example/realms/acme", "https://acme.okta.com/oauth2/aus1a2b3c4")
        let ann = #""sub":"f1c4","preferred_username":"ann","realm_access":{"roles":["default-roles-acme""#
        #expect(try login(keycloak, ann + #","shop"]}"#) == "oidc:keycloak/ann shop/main/f1c4")
        #expect(try login(keycloak, ann + "]}") == nil)
        let user = #""sub":"ann@acme.example","uid":"00u1","cid":"0oa5d6e7f8","groups":["Everyone""#
        #expect(try login(okta, user + #","shop-developers"]"#) == "oidc:okta/ann@acme.example shop/main/00u1")
        #expect(try login(okta, user + "]") == nil)
        #expect(try login(okta, #""sub":"0oa5d6e7f8","cid":"0oa5d6e7f8""#) == "oidc:okta/shop-ci shop/main")
    }

    @Test func `the Jenkins example trusts only main`() throws {
        func job(_ project: String, _ branch: String) throws -> String? {
            try login(
                "https://jenkins.example/oidc",
                #""sub":"https://jenkins.example/job/\#(project)/job/\#(branch)/","build_number":1,"branch":"\#(branch)""#
            )
        }
        #expect(try job("shop", "main") == "oidc:jenkins/shop shop/main")
        #expect(try job("shop", "PR-7") == "oidc:jenkins/shop#pr-PR-7 shop/main/pr-PR-7")
        #expect(try job("shop", "v1") == "oidc:jenkins/shop#tag-v1 shop/main/tag-v1")
        #expect(try job("shop2", "main") == nil)
    }

    @Test func `the Buildkite example trusts only main`() throws {
        func build(_ name: String, isTag: Bool = false, organization: String = "abc") throws -> String? {
            try login(
                "https://agent.buildkite.com",
                #""sub":"organization:acme:pipeline:shop:ref:refs/\#(isTag ? "tags" : "heads")/\#(name):commit:9f:step:b","#
                    + #""organization_id":"0184990a-477b-4fa8-9968-496074483\#(organization)","pipeline_slug":"shop","#
                    + #""build_branch":"\#(name)""# + (isTag ? #","build_tag":"\#(name)""# : ""))
        }
        #expect(try build("main") == "oidc:buildkite/shop shop/main")
        #expect(try build("v1", isTag: true) == "oidc:buildkite/shop#tag-v1 shop/main/tag-v1")
        #expect(try build("main", isTag: true) == "oidc:buildkite/shop#pr-main shop/main/pr-main")
        #expect(try build("main:commit") == "oidc:buildkite/shop#pr-main_3acommit shop/main/pr-main_3acommit")
        #expect(try build("main", organization: "def") == nil)
    }
}
