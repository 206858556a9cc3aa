internal import Interfaces
internal import Testing

@testable internal import Client

@Suite struct APIAddressTests {
    @Test(arguments: [
        "", "unix://relative", "tcp://", "tcp://h", "tcp://:1", "tcp://h:0", "tcp://h:65536", "http://h:1", "tcp:/",
    ])
    func `an address that a client cannot connect to is rejected`(text: String) {
        #expect(throws: APIAddressError.self) { try APIAddress.list(text) }
    }

    @Test func `the error for unreachable nodes lists all addresses`() async throws {
        let addresses: [APIAddress] = [.unix(path: "/no/such/socket"), .tcp(host: "127.0.0.1", port: 1)]
        let error = await #expect(throws: UnreachableError.self) {
            _ = try await NodeConnection.firstListening(addresses)
        }
        #expect(error?.failures.map(\.address) == addresses)
    }

    @Test func `failover cycles through the addresses and never retries a lost one`() {
        var rest = (1...4).map { APIAddress.tcp(host: "n\($0)", port: 1) }
        var lost: [APIAddress] = []
        // The first node was unreachable at the start, and is tried last.
        for index in [1, 0, 0, 0] {
            lost.append(rest[index])
            rest = ClientBuild.failoverOrder(after: rest[index], in: rest)
        }
        #expect(lost.map(\.description) == ["tcp://n2:1", "tcp://n3:1", "tcp://n4:1", "tcp://n1:1"])
        #expect(rest.isEmpty)
    }

    @Test func `a source excerpt marks the failing lines`() {
        let source = SolveError.Source(filename: "Dockerfile", text: "FROM a\n\nRUN b\nRUN c\n", ranges: [3...3])
        #expect(
            source.excerpt == """
                Dockerfile:3
                --------------------
                   1 |     FROM a
                   2 |     
                   3 | >>> RUN b
                   4 |     RUN c
                   5 |     
                --------------------

                """)
    }
}
