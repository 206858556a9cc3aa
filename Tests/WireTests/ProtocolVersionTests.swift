import ClusterModel
import Sodium
import Testing

@testable import Wire

@Suite struct ProtocolVersionTests {
    private static func versions(_ range: ClosedRange<UInt8>) -> ProtocolVersions {
        ProtocolVersions(oldest: range.lowerBound, newest: range.upperBound)
    }

    /// Starts two nodes.
    ///
    /// The listener answers each stream with its protocol version and the caller's traceparent.
    private static func withNodes(
        dialer: ClosedRange<UInt8>, listener: ClosedRange<UInt8>, _ body: (TestNode, TestNode) async throws -> Void
    ) async throws {
        var ranges = [dialer, listener]
        try await withPair(change: { $0.versions = versions(ranges.removeFirst()) }) { left, right in
            await StreamServer.start(on: right.links) { _, _, stream in
                try? await stream.send([stream.protocolVersion] + stream.traceparent.utf8)
                await stream.finish()
            }
            try await body(left, right)
        }
    }

    @Test(arguments: [(1...1, 1...1, 1), (1...2, 1...1, 1), (1...1, 1...2, 1), (2...4, 1...3, 3)])
    func `both ends of a stream use the newest common protocol version`(
        dialer: ClosedRange<UInt8>, listener: ClosedRange<UInt8>, expected: UInt8
    ) async throws {
        try await Self.withNodes(dialer: dialer, listener: listener) { left, right in
            let stream = try await left.links.open("version", to: right.address, expecting: nil)
            #expect(stream.protocolVersion == expected)
            #expect(try await stream.receive() == [expected])
        }
    }

    @Test func `nodes without a common protocol version refuse the link and log the remedy once`() async throws {
        try await Self.withNodes(dialer: 1...1, listener: 2...3) { left, right in
            let expected = WireError.incompatibleVersion(
                address: right.address, own: Self.versions(1...1), peer: Self.versions(2...3))
            for _ in 0..<3 {
                await #expect(throws: expected) {
                    _ = try await left.links.open("version", to: right.address, expecting: nil)
                }
            }
            await eventually("the listener has refused all") { await right.links.counters().handshakesFailed == 3 }
            #expect(left.log.count(containing: "versions 2 to 3 and this node version 1; upgrade this node") == 1)
            #expect(right.log.count(containing: "version 1 and this node versions 2 to 3; upgrade that node") == 1)
        }
    }

    @Test func `an inverted range of versions matches nothing`() {
        #expect(Self.versions(1...3).negotiate(with: ProtocolVersions(oldest: 3, newest: 1)) == nil)
    }

    @Test func `a handshake fails if its versions are changed in transit`() throws {
        var (dialer, listener) = try machines()
        _ = try listener.receive(dialer.takeHandshakeOutput())
        var reply = listener.takeHandshakeOutput()
        reply[2] += 1
        #expect(throws: Handshake.Failure.wrongKey) { _ = try dialer.receive(reply) }
    }

    @Test func `the handler of a stream receives the caller's traceparent`() async throws {
        let traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
        try await Self.withNodes(dialer: 1...1, listener: 1...1) { left, right in
            let stream = try await left.links.open("trace", to: right.address, expecting: nil, traceparent: traceparent)
            #expect(try await stream.receive() == [1] + traceparent.utf8)
        }
    }
}
