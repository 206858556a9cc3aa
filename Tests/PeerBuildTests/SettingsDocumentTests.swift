internal import Authorization
internal import ClusterModel
internal import Interfaces
internal import Registry
internal import Testing

@testable internal import Daemon
@testable internal import PeerBuild

@Suite struct SettingsDocumentTests {
    private static let pem = "-----BEGIN CERTIFICATE-----\\nAA==\\n-----END CERTIFICATE-----"
    private static let rule =
        "[[login.rule]]\nprovider = 'kubernetes'\nissuer = 'https://k.example'\nclaims = { namespace = 'ci' }\n"

    private static func apply(_ document: String, to own: String = "") throws -> NodeConfiguration {
        try SettingsDocument(parsing: document, name: "c").applied(to: try LoadedConfiguration(toml: own).configuration)
    }

    @Test(arguments: [
        "root = '/x'", "debug = true", "insecure-entitlements = ['security.insecure']", "cluster.slots = 2",
        "cluster.key-file = '/k'",
        "grpc.insecure = true", "worker.oci.labels = { a = 'b' }", "login.ca-key = '/k'",
        "login.client-secret-file = '/s'",
        "login.issuer = 'https://a.example'", "cdi.autoAllowed = ['a']", "[[worker.oci.gcpolicy]]\nall = true",
        "registry.'a.example'.ca = ['/ca']", "registry.'a.example'.tlsconfigdir = ['/d']",
        "[[registry.'a.example'.keypair]]\nkey = '/k'\ncert = '/c'", rule + "scope = 'a'\ntoken-file = '/etc/shadow'",
    ])
    func `what belongs to a machine is refused with its line`(text: String) {
        let error = #expect(throws: ConfigurationError.self) { try SettingsDocument(parsing: text, name: "c") }
        #expect(error?.problems.first?.contains(/^c:\d: .* is not one of the cluster's settings/) == true)
    }

    @Test(arguments: [
        "registry.'docker.io'.mirrors = ['user:secret@mirror.example']", "registry.'docker.io'.miror = ['a']",
        "[registry.'https://a.example']",
        "saved-images.quota = 'much'", "[otel]\nsocketPath = '/s'",
        "registry.'a.example'.ca-pem = \"\(pem)-----BEGIN PRIVATE KEY-----\"",
    ])
    func `a secret, a mistake or a key without effect is an error`(text: String) {
        let error = #expect(throws: ConfigurationError.self) { try SettingsDocument(parsing: text, name: "c") }
        #expect(error?.problems.joined().contains(/secret@|PRIVATE|ignored/) == false)
    }

    @Test func `a host without quotes is named as the cause`() {
        let error = #expect(throws: ConfigurationError.self) {
            try SettingsDocument(parsing: "[registry.docker.io]\nmirrors = ['a']", name: "c")
        }
        #expect(error?.problems.joined().contains("quote a host name") == true)
    }

    @Test func `a section replaces the node's own as a whole, and leaves the others`() throws {
        let own = """
            roles = { admin = ['CN=a'], default = 'read' }
            steps.cache-ttl = '1h'
            scope.a.slots = 1
            registry.'a.example' = { http = true, ca = ['/ca'] }
            registry.'b.example'.http = true
            """
        let result = try Self.apply(
            "roles.build = ['CN=b']\nscope.b.slots = 2\nregistry.'a.example'.mirrors = ['m.example']", to: own)
        #expect(
            result.sharedValues == [
                "roles.build": ["CN=b"], "steps.cache-ttl": ["1h"], #"scope."b".slots"#: ["2"],
                #"registry."a.example".mirrors"#: ["m.example"], #"registry."b.example".http"#: ["true"],
            ])
        #expect(result.registries["a.example"]?.ca == ["/ca"])
        #expect(
            try Self.apply("steps.cache-ttl = 0\n[roles]\n[scope]", to: own).sharedValues.keys.allSatisfy {
                $0.hasPrefix("registry")
            })
    }

    @Test(arguments: [("", true), ("jwks-url = 'https://other.example/keys'", false), ("ca-pem = \"\(pem)\"", false)])
    func `a node's token goes only where its own rule sends it`(more: String, isSent: Bool) throws {
        let result = try Self.apply(
            Self.rule + "scope = 'b'\n" + more, to: Self.rule + "scope = 'a'\ntoken-file = '/t'")
        #expect(result.login.rules.map(\.scope) == ["b"])
        #expect(result.login.rules.map(\.issuer.tokenFile) == [isSent ? "/t" : nil])
    }

    @Test func `an administrator who logs in must leave a rule that admits them`() throws {
        let admin = Self.rule + "scope = '/'\nrole = 'admin'\n"
        let before = try Self.apply(admin).login
        #expect(try Self.apply(Self.rule + "scope = '/'").login.locksOut("kubernetes:ci/a", after: before))
        #expect(try !Self.apply(admin + "[login]\nttl = '2h'").login.locksOut("kubernetes:ci/a", after: before))
        #expect(try !Self.apply("").login.locksOut("admin", after: before))
    }

    @Test(arguments: [
        ("max-used-space = '2GB'", "max-used-space = '1GB'", true),
        ("max-used-space = '1GB'", "max-used-space = '2GB'", false),
        ("expire-after = '0'", "", true), ("expire-after = '1h'", "expire-after = '0'", false),
        ("", "slots = 1", false),
    ])
    func `a change that can delete cache is recognized`(old: String, new: String, deletes: Bool) throws {
        let scopes = try [old, new].map { try Self.apply("[scope.a]\n" + $0).scopes }
        #expect(scopes[1].mayDeleteMore(than: scopes[0]) == deletes)
    }

    @Test func `the difference has one line for each value, also for an empty list`() throws {
        let old = try SettingsDocument(parsing: "[scope.a]\nslots = 1\nstep-timeout = '1m'", name: "c")
        let new = try SettingsDocument(
            parsing: "[roles]\n[scope.a]\nslots = 2\nstep-timeout = '60s'\negress-allow = []", name: "c")
        #expect(
            new.changes(since: old) == [
                "+ roles = (the default)", #"+ scope."a".egress-allow = (none)"#, #"- scope."a".slots = 1"#,
                #"+ scope."a".slots = 2"#,
            ])
    }

    @Test func `a joining machine reads the settings that its signer has sent`() throws {
        let signer = try LoadedConfiguration(
            toml:
                "cluster = { name = 'c', slots = 3, download-cache-mounts = ['a,b', 'c'], share-root-cache-mounts = true }\n"
                + "cache-bucket = { url = 's3://b/p', key-file = '/k', max-size = '2GB' }"
        ).configuration
        let joined = try LoadedConfiguration(toml: Enrollment.text(of: signer.inheritedValues)).configuration
        #expect(joined.inheritedValues == signer.inheritedValues)
        #expect(joined.inheritedValues.count == 5)
    }

    @Test func `a context tries its own addresses first, unless their nodes are gone`() {
        var learned = LearnedAddresses()
        learned.record(members: ["c", "a"], besides: ["a", "b"])
        #expect(learned.candidates(besides: ["a", "b"]) == ["a", "b", "c"])
        learned.record(members: ["d"], besides: ["a", "b"])
        #expect(learned.candidates(besides: ["a", "b"]) == ["b", "d"])
        #expect(learned.former == ["a"])
        learned.record(members: ["a"], besides: ["a", "b"])
        #expect(learned.candidates(besides: ["a", "b"]) == ["a", "b"])
    }
}
