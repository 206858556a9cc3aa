import Daemon
import Testing

@testable import PeerBuild

/// A restriction that cannot apply keeps a node from starting.
@Suite struct RestrictionTests {
    private static func rule(_ claims: String, scope: String = "shop/main", issuer: String = "https://a.test") -> String
    {
        "[[login.rule]]\nprovider = 'github'\nissuer = '\(issuer)'\nscope = '\(scope)'\nclaims = { \(claims) }\n"
    }

    private static let owner: String = "repository_id = '1'"
    private static let teams: String = "roles.scopes = ['shop/main:OU=shop']\n"

    /// Each mistake, and the file that was meant.
    private static let mistakes: [(String, String)] = [
        ("roles.read = ['CN=viewer, OU=shop']", "roles.read = ['CN=viewer', 'OU=shop']"),
        ("roles.scopes = ['a:OU=a,b:OU=b']", "roles.scopes = ['a:OU=a', 'b:OU=b']"),
        ("roles.default = ['none', 'build']", "roles.default = 'none'"),
        (teams + "grpc.address = ['tcp://127.0.0.1:1']", teams),
        (teams + "[scope.shpo]\nslots = 1", teams + "[scope.shop]\nslots = 1"),
        (
            teams + "[scope.bank]\negress-allow = []",
            teams + "[scope.bank]\negress-allow = []\nassigned-elsewhere = true"
        ),
        ("[scope.a]\nconstraints = ['pool != secure']", "[scope.a]\nconstraints = ['pool!=secure']"),
        ("[scope.a]\nconstraints = ['a!=1,b!=2']", "[scope.a]\nconstraints = ['a!=1', 'b!=2']"),
        ("[scope.a]\nmax-used-space = '0'", "[scope.a]\nmax-used-space = '1GB'"),
        ("[scope.a]\ncache-ttl = '-1h'", "[scope.a]\ncache-ttl = '1h'"),
        ("[scope.a]\nuntrusted = []", "[scope.a]\nuntrusted = true"),
        ("[scpoe.a]\nslots = 1", "[colours.a]\nshade = 1"),
        ("[team.a]\negress_deny = ['*']", "[scope.a]\negress-deny = ['*']"),
        ("[worker.oci]\nuntrusted-nodes = 'a=b'", "[cluster]\nuntrusted-nodes = 'a=b'"),
        ("[worker.oci]\nno_new_privileges = true", "[worker.oci]\nno-new-privileges = true"),
        ("grpc.tls = { cacert = 'a', cert = 'b', key = 'c' }", "grpc.tls = { ca = 'a', cert = 'b', key = 'c' }"),
        ("[frontend.gateway]\nenabled = false", "[frontend.'gateway.v0']\nenabled = false"),
        ("cluster.untrusted-nodes = 'pool = a'", "cluster.untrusted-nodes = 'pool=a'"),
        (
            "[cluster]\nuntrusted-nodes = 'pool=a'\nlabels = { pool = 'a,zone=b' }",
            "[cluster]\nuntrusted-nodes = 'pool=a'\nlabels = { pool = 'a', zone = 'b' }"
        ),
        (rule("repository_id = 'acme/shop'"), rule(owner)),
        (rule(owner + ", branch = 'refs/heads/main'"), rule(owner + ", ref = 'refs/heads/main'")),
        (rule(owner + ", tag = 'v*'", scope: "shop/{branch}"), rule(owner + ", tag = 'v*'")),
        (rule(owner + ", brnach = 'dev'") + rule(owner), rule(owner + ", branch = 'dev'") + rule(owner)),
        (rule(owner) + rule(owner + ", actor = 'bot'"), rule(owner + ", actor = 'bot'") + rule(owner)),
        (
            rule(owner + ", actor = 'bot'", issuer: "https://A.test") + rule(owner),
            rule(owner + ", actor = 'bot'", issuer: "https://b.test") + rule(owner)
        ),
    ]

    @Test(arguments: mistakes)
    func `a mistake is an error, and its correction is not`(mistake: String, correction: String) throws {
        #expect(throws: ConfigurationError.self) { try LoadedConfiguration(toml: mistake) }
        _ = try LoadedConfiguration(toml: correction)
    }

    @Test func `rules for an external CA need one`() throws {
        let toml: String = Self.teams + "grpc.tls = { ca = 'a', cert = 'b', key = 'c' }"
        var configuration: NodeConfiguration = try LoadedConfiguration(toml: toml).configuration
        #expect(throws: ConfigurationError.self) { try configuration.prepared() }
        configuration.process.trustsExternalCA = { true }
        #expect(configuration.externalAuthorityProblem == nil)
    }
}
