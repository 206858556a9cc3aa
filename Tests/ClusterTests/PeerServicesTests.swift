import ClusterCache
import ClusterModel
import Coordinator
import Foundation
import LLB
import Logging
import OCI
import SwiftProtobuf
import Testing
import Wire

@testable import Cluster
@testable import Daemon
@testable import NodeFixtures

/// Requests that no correct peer would send.
@Suite(.serialized, .timeLimit(.minutes(1)))
struct PeerServicesTests {
    private static let peer = PeerID(rawValue: 7)

    private static func offer(
        _ request: Peerbuild_Peer_V1_OfferRequest, at node: Node
    ) async throws -> Peerbuild_Peer_V1_OfferResponse {
        let (near, far) = MemoryStream.pair()
        try await near.send(request)
        await node.server.serve("offer", from: peer, far)
        return try await near.receive(Peerbuild_Peer_V1_OfferResponse.self)
    }

    @Test func `the sizes of offered layers are bounded, individually and in total`() async throws {
        try await TestCluster.with(1) { cluster in
            let layer = LayerDescriptor(id: Digest.of([1]), bytes: LayerDescriptor.bytesMax)
            let overflowing = Int(Int64.max / LayerDescriptor.bytesMax) + 1
            let many = Peerbuild_Peer_V1_OfferRequest.with {
                $0.layers = Array(repeating: PeerMessage.layer(layer), count: overflowing)
            }
            let answer = try await Self.offer(many, at: cluster.nodes[0])
            #expect(answer.missingBytes == .max)
            var large = PeerMessage.layer(layer)
            large.bytes = .max
            let two = Peerbuild_Peer_V1_OfferRequest.with { $0.layers = [large, large] }
            await #expect(throws: (any Error).self) { _ = try await Self.offer(two, at: cluster.nodes[0]) }
        }
    }

    @Test func `an operation that references a missing input is refused, and the node keeps running`() async throws {
        try await TestCluster.with(1) { cluster in
            let operations: [Pb_Op] = [
                .with { $0.passthrough = .with { ($0.id, $0.outputs) = ("p", [0]) } },
                .with { $0.passthrough = .with { ($0.id, $0.outputs) = ("p", [-1]) } },
                .with { $0.merge = .with { $0.inputs = [.with { $0.input = 1 }] } },
            ]
            for operation in operations {
                let request = try Peerbuild_Peer_V1_ExecuteRequest.with {
                    $0.operation = try operation.serializedBytes()
                    $0.key = Data(Digest.of([1]).bytes)
                    $0.ignoresCache = true
                }
                let (near, far) = MemoryStream.pair()
                try await near.send(request)
                await cluster.nodes[0].server.serve("execute", from: Self.peer, far)
                await #expect(throws: (any Error).self) {
                    _ = try await near.receive(Peerbuild_Peer_V1_ExecuteEvent.self)
                }
            }
        }
    }

    @Test func `unknown services are logged once per minute and peer, whatever their names`() async throws {
        try await TestCluster.with(1) { cluster in
            for number in 0..<20 {
                let (_, far) = MemoryStream.pair()
                await cluster.nodes[0].server.serve("service-\(number)", from: Self.peer, far)
            }
            #expect(cluster.logs[0].lines(with: "unknown service").count == 1)
        }
    }

    @Test func `failures are logged once per service, peer and minute, with the suppressed count`() {
        let lines = LogLines()
        var log = RateLimitedLog<[String]>()
        let logger = Logger(label: "test") { _ in lines }
        let start = ContinuousClock.now
        func fail(_ service: PeerService, _ peer: PeerID, after seconds: Int) {
            log.log([service.name, "\(peer)"], to: logger, .info, "failed", at: start + .seconds(seconds))
        }
        for _ in 0..<3 { fail(.have, Self.peer, after: 0) }
        #expect(lines.lines(with: "failed") == ["failed"])
        fail(.have, PeerID(rawValue: 8), after: 1)
        fail(.offer, Self.peer, after: 1)
        #expect(lines.lines(with: "failed").count == 3)
        fail(.have, Self.peer, after: 61)
        #expect(lines.lines(with: "failed").last == "failed; 2 more since the last such line")
    }
}
