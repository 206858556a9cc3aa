import Authorization
import Testing

@Suite struct RoleTests {
    private typealias Fields = [ClientCertificate.Field: [String]]

    private static let admin = ClientCertificate.uri(role: .admin)

    private func identity(
        _ fields: Fields, isOwn: Bool = false, isServer: Bool = false, fallback: Role = .build
    ) throws -> ClientIdentity {
        var mapping = RoleMapping()
        mapping.admin = try ["OU=ops", "DNS=*.ops.example"].map { try #require(CertificatePattern($0)) }
        mapping.read = try ["O=corp", "URI=spiffe://corp/*/monitor"].map { try #require(CertificatePattern($0)) }
        mapping.explicitDefaultRole = fallback
        return mapping.identity(
            of: ClientCertificate(fields: fields, expiry: 100, isFromClusterCA: isOwn, hasServerKey: isServer))
    }

    @Test func `a certificate of an external CA gets the highest matching role, or the default`() throws {
        let table: [(Fields, Role)] = [
            ([.commonName: ["ops"]], .build),
            ([.organization: ["corp"]], .read),
            ([.organization: ["corp"], .organizationalUnit: ["dev", "ops"]], .admin),
            ([.organizationalUnit: ["devops", "ops\n", "ops\0x", "OPS"]], .build),
            ([.dns: ["a.ops.example"]], .admin),
            ([.dns: ["a.ops.example.org", "a.opsXexample"]], .build),
            ([.uri: ["spiffe://corp/ns/a/monitor"]], .read),
            ([.uri: [Self.admin]], .build),
            ([.uri: [ClientCertificate.uri(role: .read)]], .read),
        ]
        for (fields, role) in table { #expect(try identity(fields).role == role, "\(fields)") }
        #expect(try identity([.uri: [Self.admin]], fallback: .noAccess).role == .noAccess)
        #expect(try identity([.dns: ["a.ops.example"]], isServer: true).role == .build)
    }

    @Test func `a certificate of the cluster's CA has only its embedded role`() throws {
        #expect(try identity([.uri: [Self.admin]], isOwn: true, fallback: .noAccess).role == .admin)
        #expect(try identity([.dns: ["a.ops.example"]], isOwn: true).role == .noAccess)
    }

    @Test(arguments: [
        ["peerbuild:client?role=build&zone=a"], ["peerbuild:client?role=owner"], ["PEERBUILD:scope"],
        ["peerbuild:client?role=build", "peerbuild:client?scope=shop"],
    ])
    func `unknown parameters are refused`(uris: [String]) throws {
        for isOwn in [false, true] {
            let denial = try identity([.uri: uris], isOwn: isOwn).denial(of: "/metrics", needing: .read, at: 0)
            #expect(denial?.contains("does not know") == true)
        }
    }

    @Test func `a client is allowed by its role, until its certificate has expired`() throws {
        let table: [(role: Role, method: String, now: Int, isAllowed: Bool)] = [
            (.noAccess, "Control/Info", 0, false), (.read, "Control/Info", 0, true),
            (.read, "Control/Session", 0, false), (.read, "frontend.LLBBridge/Return", 0, false),
            (.build, "Control/Solve", 0, true), (.build, "Control/Prune", 0, false),
            (.admin, "Control/Prune", 0, true), (.admin, "Control/Unlisted", 0, false),
            (.admin, "Control/Prune", 101, false), (.build, "Control/Solve", 101, false),
            (.read, "Control/Status", 101, false),
        ]
        for row in table {
            let method = "moby.buildkit.v1." + row.method
            let denial = try identity([.uri: [ClientCertificate.uri(role: row.role)]], isOwn: true)
                .denial(of: method, needing: AccessRules.role(forMethod: method), at: row.now)
            #expect((denial == nil) == row.isAllowed, "\(row)")
        }
        #expect(AccessRules.role(forPath: "/live/unlisted") == nil)
    }

    @Test func `the role metrics reads totals and nothing else`() throws {
        var mapping = RoleMapping()
        mapping.metrics = [try #require(CertificatePattern("CN=monitor"))]
        let client = mapping.identity(
            of: ClientCertificate(
                fields: [.commonName: ["monitor"]], expiry: 100, isFromClusterCA: false, hasServerKey: false))
        let paths = AccessRules.dashboardPaths.union(AccessRules.metricsPaths).union(["/v2/", "/v2/app.js"])
        let allowed = paths.filter { client.denial(of: $0, needing: AccessRules.role(forPath: $0), at: 0) == nil }
        #expect(allowed == ["/metrics", "/api/v1/load"])
        let methods = ["WhoAmI", "Status", "IssueToken"].filter {
            client.denial(of: $0, needing: AccessRules.role(forMethod: "peerbuild.v1.Cluster/" + $0), at: 0) == nil
        }
        #expect(methods == ["WhoAmI"])
    }

    @Test func `malformed patterns are rejected`() {
        for text in ["", "CN", "CN=", "=a", "cn=a", "L=Paris"] { #expect(CertificatePattern(text) == nil) }
    }

    @Test(arguments: [
        "CN=viewer, OU=shop", "CN=viewer,ou=shop", "CN=viewer/O=corp", "OU=shop,bank:OU=bank", "CN=a + UID = 7",
        "OU= shop", "OU=shop ", "OU=shop,", "CN=\"viewer\"", "CN=a\tb", "DNS=a.example,b.example", "DNS=a.example:443",
        "EMAIL=alice", "EMAIL=a@example.com,b@example.com", "URI=example.com/shop", "URI=spiffe://a, spiffe://b",
    ])
    func `a pattern that no certificate can match is rejected`(text: String) {
        #expect(CertificatePattern(text) == nil)
    }

    @Test(arguments: ["O=Acme, Inc.", "CN=O'Brien", "CN=ratio=1", "URI=peerbuild:client?role=build&scope=a", "EMAIL=*"])
    func `a pattern may have punctuation`(text: String) { #expect(CertificatePattern(text) != nil) }

    private func external(_ fields: Fields) -> ClientCertificate {
        ClientCertificate(fields: fields, expiry: 100, isFromClusterCA: false, hasServerKey: false)
    }

    @Test func `a mistyped role pattern gives no access instead of the role build`() throws {
        let client: ClientCertificate = external([.commonName: ["viewer"]])
        let expected: [(WritableKeyPath<RoleMapping, [CertificatePattern]>, Role)] = [
            (\.read, .noAccess), (\.metrics, .noAccess), (\.build, .noAccess), (\.admin, .build),
        ]
        for (patterns, role) in expected {
            var mapping: RoleMapping = RoleMapping()
            mapping[keyPath: patterns] = [try #require(CertificatePattern("CN=veiwer"))]
            #expect(mapping.identity(of: client).role == role)
        }
    }

    @Test func `a mistyped scope rule gives no access instead of the root scope`() throws {
        var mapping: RoleMapping = RoleMapping()
        mapping.admin = [try #require(CertificatePattern("OU=ops"))]
        mapping.scopes = try ["shop:OU=shpo", "/:OU=base"].map { try #require(ScopeRule($0)) }
        let clients: [ClientIdentity] = ["shop", "base", "ops"].map {
            mapping.identity(of: external([.organizationalUnit: [$0]]))
        }
        #expect(clients.map(\.role) == [.noAccess, .build, .admin])
        #expect(clients.map(\.lacksScopeRule) == [true, false, false])
    }

    @Test func `a name cannot forge a line or a field of the log`() {
        #expect(ClientIdentity.escaped("a\n role=admin\u{1B}%") == "a%0A%20role%3Dadmin%1B%25")
        #expect(ClientIdentity.escaped(String(repeating: "a", count: 1_000)).count == 256)
    }
}
