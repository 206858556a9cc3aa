import Daemon
import Interfaces
import Testing

@testable import PeerBuild

/// The warnings of `doctor` and `--check-config`.
@Suite struct ConfigurationWarningTests {
    /// A node that signs logins for a team, while other nodes run the untrusted builds.
    private static let safe = """
        [grpc]
        address = ["tcp://0.0.0.0:1234"]
        tls = { ca = "ca", cert = "cert", key = "key" }
        [http]
        address = "0.0.0.0:7980"
        [cluster]
        key-file = "cluster"
        untrusted-nodes = "pool=untrusted"
        [roles]
        default = "none"
        [worker.oci]
        networkMode = "auto"
        [login]
        ca-key = "ca-key"
        guest-scope = "shop/main/guests"
        [[login.rule]]
        provider = "github"
        issuer = "https://issuer.test"
        claims = { repository_id = "1" }
        scope = "shop/{branch}"
        [scope."shop/main"]
        entitlements = ["network.host"]
        [scope."shop/*/*"]
        node-credentials = true
        [scope."shop/*/pr-*"]
        slots = 4
        [scope."shop/main/docs"]
        """
    private static let confinement = #"untrusted-nodes = "pool=untrusted""#
    private static let key = #"ca-key = "ca-key""#

    /// Returns the warnings for `safe` after some replacements.
    private static func warnings(_ changes: [String: String], clusterSignsLogins: Bool? = nil) throws -> [String] {
        var configuration = try LoadedConfiguration(toml: changes.reduce(safe) { $0.replacing($1.key, with: $1.value) })
            .configuration
        configuration.process.trustsExternalCA = { true }
        return configuration.warnings(clusterSignsLogins: clusterSignsLogins).map(\.message)
    }

    @Test func `safe set-ups have no warnings`() throws {
        #expect(try LoadedConfiguration(toml: "").configuration.warnings().isEmpty)
        #expect(try Self.warnings([:]) == [])
        #expect(try Self.warnings([Self.key: "", Self.confinement: ""]) == [])
        #expect(try Self.warnings([Self.confinement: "slots = 0", "tcp://0.0.0.0:1234": "unix:///socket"]) == [])
    }

    private static let cases: [([String: String], String)] = [
        ([confinement: ""], "has the CA's key and runs untrusted builds"),
        ([confinement: "slots = 0"], "has the CA's key and runs untrusted builds"),
        ([confinement: confinement + "\nlabels = { pool = 'untrusted' }"], "has the CA's key and runs"),
        ([confinement: "", key: "", "\"auto\"": "'host'"], "it refuses untrusted steps"),
        ([confinement: "", key: "", "\"auto\"": "'auto'\nallow-cloud-metadata = true"], "cloud credentials"),
        (["\"none\"": "'read'"], "gets the role read in the root scope"),
        (["\"shop/{branch}\"": "'/'"], "login.rule number 1 gives its jobs the root scope"),
        (["slots = 4": "entitlements = ['security.insecure']"], "gives untrusted builds entitlements"),
        (["slots = 4": "untrusted = false"], "trusts scopes that logins give to strangers"),
        (["entitlements = [\"network.host\"]": "share-secret-results = true"], "read what was made with secrets"),
        (["shop/main/docs": "shpo/main"], "misspelling of shop/main"),
        (["shop/main/docs": "shop/mian"], "misspelling of shop/main"),
        (["shop/main/docs": "shop/main/guest"], "misspelling of shop/main/guests"),
        (["shop/main/docs": "shop/*/pr_*"], "misspelling of shop/*/pr-*"),
        (["shop/main/docs": "shop/pr-*"], #"to which [scope."shop/pr-*"] applies"#),
        (["shop/main/docs": "store"], #"to which [scope."store"] applies"#),
        (["0.0.0.0:7980": "off"], "its HTTP port is off"),
        (["0.0.0.0:7980": "127.0.0.1:7980"], "on loopback"),
    ]

    @Test(arguments: cases)
    func `each mistake gives its own warning`(changes: [String: String], expected: String) throws {
        let warnings = try Self.warnings(changes)
        #expect(warnings.count == 1 && warnings.allSatisfy { $0.contains(expected) }, "\(warnings)")
    }

    @Test func `a login needs TLS, a member with the key, and a rule`() throws {
        #expect(try "\(Self.warnings([Self.key: ""], clusterSignsLogins: false))".contains("no member has"))
        func warnings(_ toml: String) throws -> String {
            try LoadedConfiguration(toml: toml).configuration.warnings().map(\.message).joined()
        }
        let plain = try warnings("grpc.address = ['tcp://127.0.0.1:1234']\nlogin.guest-scope = 'guests'")
        #expect(["it has no TLS", "no member has", "every TCP client is an administrator"].allSatisfy(plain.contains))
        #expect(try warnings("grpc.tls = { ca = 'a', cert = 'b', key = 'c' }\nlogin.ca-key = 'd'").contains("no rule"))
    }
}
