internal import DNS
internal import HTTP
internal import IPAddresses
internal import Testing

@testable internal import Worker

/// What the egress filter does with the DNS queries of a step.
struct EgressNameTests {
    private static let txt: UInt8 = 16
    private static let ptr: UInt8 = 12

    private func table(
        allow: [String]? = nil, deny: [String] = [], search: [String] = [], environment: [String: String] = [:]
    ) -> NameTable {
        var lists = EgressLists()
        lists.add(allow: allow, deny: deny)
        return NameTable(lists, searchDomains: search, proxies: ProxySettings(environment: environment))
    }

    private func query(_ name: String, type: UInt8 = 1) throws -> DNSQuery {
        var bytes = try #require(DNSQuery(name: name, .a, id: 7)).bytes
        bytes[bytes.count - 3] = type
        return try #require(DNSQuery(bytes))
    }

    /// Returns `forward`, `blocked`, `reported` (blocked, with a message) or `answered`.
    private func ask(_ table: inout NameTable, _ name: String, type: UInt8 = 1) throws -> String {
        guard case .respond(let bytes, let report) = table.action(for: try query(name, type: type)) else {
            return "forward"
        }
        return bytes[3] & 15 != 3 ? "answered" : report == nil ? "blocked" : "reported"
    }

    /// Has the name server answer with one record.
    private func resolve(_ table: inout NameTable, _ name: String, type: UInt8, as kind: UInt8, _ data: [UInt8]) throws
    {
        let query = try query(name, type: type)
        var response = query.response(.success) + [0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 9, 0, UInt8(data.count)] + data
        response[7] = 1
        let answer = try #require(query.answer(in: response))
        if case .forward(let host?) = table.action(for: query) { table.record(answer, of: host) }
    }

    @Test func `every query about an allowed host is forwarded, and none about another`() throws {
        var table = table(allow: ["deb.test", "*.npm.test"], deny: ["bad.npm.test"])
        for type: UInt8 in [1, 28, 5, 15, Self.txt, 33, 65, 255] {
            for name in ["DEB.test", "a.b.npm.test"] { #expect(try ask(&table, name, type: type) == "forward") }
            for name in ["data.other.test", "data.deb.test", "bad.npm.test"] {
                #expect(try ask(&table, name, type: type) == (type == 1 || type == 28 ? "reported" : "blocked"))
            }
        }
        #expect(try ask(&table, "_http._tcp.deb.test", type: 33) == "forward")
        #expect(try ask(&table, "_http._tcp.other.test", type: 33) == "blocked")
        // One label, `a.npm`, below `test`.
        var dotted = try query("a-npm.test").bytes
        dotted[14] = UInt8(ascii: ".")
        dotted.insert(contentsOf: [1, 120], at: 12)
        let unusual = try #require(DNSQuery(dotted))
        #expect(table.action(for: unusual) == .respond(unusual.response(.noSuchName), report: nil))
    }

    @Test func `a range lets only address queries and its own reverse names through`() throws {
        var table = table(allow: ["192.0.2.0/24"])
        #expect(try ask(&table, "any.test") == "forward")
        #expect(try ask(&table, "any.test", type: Self.txt) == "blocked")
        try resolve(&table, "any.test", type: 1, as: 5, [1, 98, 0xc0, 16])
        #expect(try ask(&table, "b.test", type: Self.txt) == "blocked")
        #expect(try ask(&table, "9.2.0.192.in-addr.arpa", type: Self.ptr) == "forward")
        #expect(try ask(&table, "9.3.0.192.in-addr.arpa", type: Self.ptr) == "blocked")
    }

    @Test func `the addresses and web servers of an allowed host count as that host`() throws {
        var table = table(allow: ["deb.test"], deny: ["c.test"])
        try resolve(&table, "deb.test", type: 1, as: 1, [192, 0, 2, 9])
        #expect(table.host(at: IPAddress(bytes: [192, 0, 2, 9]))?.listed == "deb.test")
        #expect(try ask(&table, "9.2.0.192.in-addr.arpa", type: Self.ptr) == "forward")
        for (service, target) in [("_http", "a"), ("_imap", "b"), ("_https", "c")] {
            let data: [UInt8] = [0, 0, 0, 0, 0, 80, 1] + Array((target + "\u{4}test\0").utf8)
            try resolve(&table, service + "._tcp.deb.test", type: 33, as: 33, data)
        }
        #expect(try ["a", "b", "c"].map { try ask(&table, $0 + ".test") } == ["forward", "reported", "reported"])
    }

    @Test func `a resolver's walk through the search domains reports only what it needed`() throws {
        var table = table(allow: ["deb.test", "db.two"], deny: ["deb.test.two"], search: ["one", "two."])
        let walk = ["deb.test.one", "deb.test.two", "deb.test", "db.one", "db.two", "wiki.one"]
        #expect(
            try walk.map { try ask(&table, $0) } == ["forward", "blocked", "forward", "blocked", "forward", "blocked"])
        #expect(table.takeHeldReports().map { $0.contains("wiki.one is blocked") } == [true])
    }

    @Test func `a name that the node's proxy resolves gets a placeholder`() throws {
        let environment = ["HTTPS_PROXY": "proxy:3128", "NO_PROXY": ".corp.test"]
        var table = table(deny: ["x.test"], search: ["svc"], environment: environment)
        let names = ["deb.test", "git.corp.test", "deb.test.svc"]
        #expect(try names.map { try ask(&table, $0) } == ["answered", "forward", "forward"])
        #expect(table.host(at: IPAddress(bytes: [198, 19, 0, 1]))?.name == "deb.test")
    }

    @Test func `a response that is cut or loops yields no address`() throws {
        let query = try query("a.test")
        let whole = query.response(.success, address: [192, 0, 2, 1])
        #expect(query.answer(in: whole)?.addresses.count == 1)
        for count in 0..<whole.count { #expect(query.answer(in: Array(whole[..<count]))?.addresses.first == nil) }
        var looping = whole
        looping[query.bytes.count + 1] = UInt8(query.bytes.count)
        #expect(query.answer(in: looping)?.addresses == [])
    }
}
