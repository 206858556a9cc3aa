import ClusterModel
import Foundation
import Interfaces
import OCI
import Snapshots
import SwiftProtobuf
import Testing

@testable import Cluster
@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// A node that is already serving its maximum number of pulls.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct ServingLimitTests {
    @Test func `a pull beyond the limit is told to wait, and gets its layer when its turn comes`() async throws {
        try await TestCluster.with(2, change: { $0.cluster.servedTransfersMax = 1 }) { cluster in
            let (puller, holder) = (cluster.nodes[0], cluster.nodes[1])
            let work = try holder.parts.snapshots.prepare(over: .scratch)
            try Data(repeating: 7, count: 300_000).write(to: URL(fileURLWithPath: work.path + "/file"))
            let layer = try #require(try holder.parts.snapshots.commit(work))
            func open() async throws -> any PeerStream {
                let stream = try await puller.cluster.open(.layer, to: holder.selfID)
                try await stream.send(Peerbuild_Peer_V1_PullRequest.with { $0.digest = Data(layer.id.bytes) })
                return stream
            }
            // This stream reads no data, but occupies the slot.
            let first = try await open()
            let second = try await open()
            let message = try #require(PeerService.layer.queuedMessage)
            for _ in 0..<2 { #expect(try await second.receive() == message) }
            second.reset()
            async let pulled: Void = puller.parts.fetcher.fetch(layer, from: [holder.selfID])
            try await TestCluster.wait("the pull waits") {
                await holder.links().counters["servesDelayed"] ?? 0 >= 2
            }
            #expect(!puller.parts.snapshots.contains(layer.id))
            first.reset()
            try await pulled
            #expect(puller.parts.snapshots.contains(layer.id))
        }
    }
}
