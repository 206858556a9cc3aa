import ClusterModel
import ContentStore
import Foundation
import Interfaces
import OCI
import Snapshots
import SwiftProtobuf
import Testing
import Transfer

@testable import Cluster
@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// A node that is already serving its maximum number of pulls.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct ServingLimitTests {
    private static func layer(at holder: Node) throws -> LayerDescriptor {
        let work = try holder.parts.snapshots.prepare(over: .scratch, chargedTo: nil)
        try Data(repeating: 7, count: 300_000).write(to: URL(fileURLWithPath: work.path + "/file"))
        return try #require(try holder.parts.snapshots.commit(work))
    }

    /// Opens a pull that reads no data, but occupies a slot.
    private static func open(
        _ layer: LayerDescriptor, from puller: Node, at holder: Node
    ) async throws -> any PeerStream {
        let stream = try await puller.cluster.open(.layer, to: holder.selfID)
        try await stream.send(Peerbuild_Peer_V1_PullRequest.with { $0.digest = Data(layer.id.bytes) })
        return stream
    }

    @Test func `a pull beyond the limit is told to wait, and gets its layer when its turn comes`() async throws {
        try await TestCluster.with(2, change: { $0.cluster.servedTransfersMax = 1 }) { cluster in
            let (puller, holder) = (cluster.nodes[0], cluster.nodes[1])
            let layer = try Self.layer(at: holder)
            let first = try await Self.open(layer, from: puller, at: holder)
            let second = try await Self.open(layer, from: puller, at: holder)
            let message = TransferMessage.waiting.encoded()
            for _ in 0..<2 { #expect(try await second.receive() == message) }
            second.reset()
            async let pulled: Void = puller.parts.fetcher.fetch(layer, from: [.node(holder.selfID)])
            try await TestCluster.wait("the pull waits") {
                await holder.links().counters["servesDelayed"] ?? 0 >= 2
            }
            #expect(!puller.parts.snapshots.contains(layer.id))
            first.reset()
            try await pulled
            #expect(puller.parts.snapshots.contains(layer.id))
        }
    }

    @Test func `a large stored blob waits for its turn, but requests for blobs are answered at once`() async throws {
        try await TestCluster.with(2, change: { $0.cluster.servedTransfersMax = 1 }) { cluster in
            let (puller, holder) = (cluster.nodes[0], cluster.nodes[1])
            let fetcher = puller.fetcher.blobs
            func put(_ count: Int) throws -> Descriptor {
                let digest = try holder.parts.blobs.put([UInt8](repeating: 7, count: count))
                return Descriptor(mediaType: "application/x", digest: digest, size: Int64(count))
            }
            let first = try await Self.open(Self.layer(at: holder), from: puller, at: holder)
            for count in [0, ShareMessage.payloadBytesMax] { #expect(try await fetcher.fetchFromPeers(put(count))) }

            let large = try put(ShareMessage.payloadBytesMax + 1)
            async let isFetched = fetcher.fetchFromPeers(large)
            // The fetcher leaves the queue once to try other nodes.
            try await TestCluster.wait("the fetch waits") {
                await holder.links().counters["servesDelayed"] ?? 0 >= 2
            }
            #expect(!puller.parts.blobs.contains(large.digest))
            first.reset()
            #expect(try await isFetched)
        }
    }
}
