import ClusterModel
import Sodium
import Testing

@testable import Wire

@Suite struct ProtocolVersionTests {
    @Test func `nodes of different protocols refuse the link, and both log the remedy once`() async throws {
        var numbers: [UInt8] = [3, 4]
        try await withPair(change: { $0.protocolNumber = numbers.removeFirst() }) { left, right in
            for _ in 0..<3 {
                await #expect(throws: WireError.incompatibleVersion(address: right.address, own: 3, peer: 4)) {
                    _ = try await left.links.open("echo", to: right.address, expecting: nil)
                }
            }
            await eventually("the listener has refused all") { await right.links.counters().handshakesFailed == 3 }
            #expect(left.log.count(containing: "peer protocol 4 and this node 3; upgrade this node") == 1)
            #expect(right.log.count(containing: "peer protocol 3 and this node 4; upgrade that node") == 1)
        }
    }

    @Test func `the log names the protocol of a node that sends the hello of protocol 2`() async throws {
        let node = try await TestNode.start(keys: ClusterKeyRing(primary: try .generate()))
        let client = try RawClient()
        try await client.say(Array("PBL3".utf8) + RandomBytes.make(68), to: node.address)
        await client.closed()
        await client.stop()
        await node.stop()
        #expect(node.log.count(containing: "peer protocol 2 and this node 3; upgrade that node") == 1)
    }

    @Test func `the handler of a stream receives the caller's traceparent`() async throws {
        let traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
        try await withPair { left, right in
            await StreamServer.start(on: right.links) { _, _, stream in
                try? await stream.send(Array(stream.traceparent.utf8))
                await stream.finish()
            }
            let stream = try await left.links.open("trace", to: right.address, expecting: nil, traceparent: traceparent)
            #expect(try await stream.receive() == Array(traceparent.utf8))
        }
    }
}
