import HTTP
import IPAddresses
import RegistryFixtures
import Testing

@Suite struct EgressListsTests {
    private static var lists: EgressLists {
        var lists = EgressLists()
        lists.add(allow: ["a.test", "*.b.test", "10.0.0.0/8", "fd00::/8"], deny: ["x.b.test"])
        lists.add(allow: nil, deny: ["10.9.0.0/16"])
        return lists
    }

    @Test(arguments: [
        ("a.test", "192.0.2.1", true), ("A.test.", "192.0.2.1", true), ("w.a.test", "192.0.2.1", false),
        ("w.v.b.test", "192.0.2.1", true), ("b.test", "192.0.2.1", false), ("wb.test", "192.0.2.1", false),
        ("x.b.test.", "10.0.0.1", false), ("c.test", "10.0.0.1", true), ("a.test", "10.9.0.1", false),
        ("a.test", "::ffff:10.9.0.1", false), ("[fd00::1]", "fd00::1", true), ("ä.b.test", "10.0.0.1", false),
    ])
    func `a destination must pass all lists, by name or by address`(host: String, at: String, passes: Bool) throws {
        let address = try #require(IPAddress(at))
        #expect((Self.lists.refusal(ofHost: host, .resolved(address)) == nil) == passes)
    }

    @Test func `a range allows no name that a proxy resolves`() {
        #expect(Self.lists.refusal(ofHost: "c.test", .pending) == nil)
        #expect(Self.lists.refusal(ofHost: "c.test", .unknown) != nil)
        #expect(Self.lists.refusal(ofHost: "192.0.2.1", .pending) != nil)
    }

    @Test(arguments: [
        "", "a*.test", "*.", "a.test:80", "10/8", "010.0.0.0/8", "10.0.0.0/33", "10.0.0.0/", "a..b", "10.0.0.300",
    ])
    func `an invalid entry is refused, and denies everything if a peer sends it`(text: String) {
        #expect(HostPattern(text) == nil)
        var lists = EgressLists()
        lists.add(allow: nil, deny: [text])
        #expect(lists.refusal(ofHost: "a.test", .pending) != nil)
    }

    @Test func `neither a redirect nor an open connection bypasses the lists`() async throws {
        let target = try await LoopbackHTTPServer.start { _ in .init(200) }
        let named = "http://" + target.host.replacing("127.0.0.1", with: "localhost") + "/"
        let origin = try await LoopbackHTTPServer.start { _ in .init(302, headers: [("Location", named)]) }
        let client = HTTPClient(environment: HTTPEnvironment([:]))
        await (try await client.send(HTTPRequest(url: named))).discard()
        for (url, deny) in [("http://\(origin.host)/", ["localhost"]), (named, ["127.0.0.0/8", "::1"])] {
            var limits = HTTPLimits()
            limits.egressLists.add(allow: nil, deny: deny)
            let error = await #expect(throws: HTTPError.self) {
                _ = try await client.with(limits).send(HTTPRequest(url: url))
            }
            #expect(error?.description.contains("egress-deny") == true)
        }
        #expect(target.requests.count == 1)
        client.shutdown()
        for server in [origin, target] { try await server.stop() }
    }
}
