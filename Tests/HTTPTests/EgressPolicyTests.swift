import HTTP
import IPAddresses
import RegistryFixtures
import Testing

@Suite struct EgressPolicyTests {
    private static let policy = EgressPolicy(ownPorts: [7946])

    private static func refusal(_ url: String, _ policy: EgressPolicy = policy) throws -> String? {
        policy.refusal(of: try #require(HTTPAddress(url)))
    }

    private static func client(ownPorts: Set<UInt16> = [], _ environment: [String: String] = [:]) -> HTTPClient {
        var limits = HTTPLimits()
        limits.egress = EgressPolicy(ownPorts: ownPorts)
        return HTTPClient(limits: limits, environment: HTTPEnvironment(environment))
    }

    @Test(arguments: [
        "169.254.169.254", "169.254.170.23:8080", "168.63.129.16:32526", "100.100.100.200", "2852039166", "0xa9fea9fe",
        "0251.0376.0251.0376", "169.254.43518", "[::ffff:169.254.169.254]", "[::ffff:a9fe:a9fe]", "[FD00:EC2:0::254]",
        "[64:ff9b::a9fe:a9fe]", "Metadata.Google.Internal.", "example.com@169.254.169.254",
    ])
    func `every spelling of a metadata address is blocked unless the node allows it`(host: String) throws {
        #expect(try Self.refusal("http://\(host)/")?.contains("--allow-cloud-metadata") == true)
        #expect(try Self.refusal("http://\(host)/", EgressPolicy(allowsMetadata: true)) == nil)
    }

    @Test(arguments: [
        ("169.254.169.254", 53, false), ("169.254.20.10", 80, false), ("127.0.0.1", 5000, false),
        ("192.0.2.2", 7946, false), ("192.0.2.1", 7946, true), ("::ffff:192.0.2.1", 7946, true),
        ("127.9.9.9", 7946, true), ("0.0.0.0", 7946, true), ("::", 7946, true), ("::1", 7946, true),
    ])
    func `the node's ports are blocked only at its own addresses, and DNS is not`(
        host: String, port: Int, isBlocked: Bool
    ) throws {
        let (address, own) = (try #require(IPAddress(host)), try #require(IPAddress("192.0.2.1")))
        let refusal = Self.policy.refusal(of: address, port: UInt16(port)) { [own] }
        #expect((refusal != nil) == isBlocked)
    }

    @Test func `the resolved address of a redirect is checked`() async throws {
        let node = try await LoopbackHTTPServer.start { _ in .init(204) }
        let port = try #require(UInt16(node.host.split(separator: ":").last ?? ""))
        let server = try await LoopbackHTTPServer.start { _ in
            .init(302, headers: [("Location", "http://localhost:\(port)/")])
        }
        let client = Self.client(ownPorts: [port])
        let error = await #expect(throws: HTTPError.self) {
            _ = try await client.send(HTTPRequest(url: "http://\(server.host)/"))
        }
        #expect(error?.description.contains(":\(port) is blocked") == true)
        #expect(error?.retryReason == nil)
        #expect(server.requests.count == 1 && node.requests.isEmpty)
        for server in [server, node] { try await server.stop() }
    }

    @Test func `a proxy is not asked for a metadata address`() async throws {
        let proxy = try await LoopbackHTTPServer.start { _ in
            .init(302, headers: [("Location", "http://0xa9fea9fe/latest")])
        }
        let client = Self.client(["HTTP_PROXY": proxy.host])
        let error = await #expect(throws: HTTPError.self) {
            _ = try await client.send(HTTPRequest(url: "http://outside.invalid/"))
        }
        #expect(error?.description.contains("169.254.169.254:80 is blocked") == true)
        #expect(proxy.requests.count == 1)
        try await proxy.stop()
    }
}
