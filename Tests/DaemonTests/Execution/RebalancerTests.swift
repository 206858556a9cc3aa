import Cluster
import ClusterCache
import ClusterModel
import Foundation
import Interfaces
import LLB
import Scheduler
import Solver
import SwiftProtobuf
import Tasks
import Testing

@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Steps that wait in the queue of one node while another one becomes free.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct RebalancerTests {
    /// Occupies a node's only slot until the promise is fulfilled, at a priority that prevents spare slots.
    private func occupy(_ node: Node, until freed: Promise<Void>) async throws {
        try await node.slots.withSlot(SlotRequest(build: "other", priority: .high)) { _ in
            try await freed.value
        }
    }

    @Test func `a busy peer is queried once, and again when it has a free slot`() async throws {
        try await TestCluster.with(2, slots: 1) { cluster in
            let (node, peer, freed) = (cluster.nodes[0], cluster.nodes[1], Promise<Void>())
            let loads = PeerLoads(dialer: node.cluster, jobs: node.jobs)
            async let _: Void = occupy(peer, until: freed)
            try await TestCluster.wait("the slot is taken") { peer.slots.current.running == 1 }
            try await TestCluster.wait("the peer answers") {
                await loads.load(of: peer.selfID, within: .seconds(1)) != nil
            }
            let calls = "services.offer.streamsAccepted"
            let before = await peer.links().counters[calls]
            for _ in 0..<20 { #expect(await loads.load(of: peer.selfID, within: .seconds(1))?.running == 1) }
            #expect(await peer.links().counters[calls] == before)
            let start = ContinuousClock.now
            freed.fulfil(())
            try await TestCluster.wait("the free slot is seen") {
                await loads.load(of: peer.selfID, within: .seconds(1))?.running == 0
            }
            #expect(ContinuousClock.now - start < LoadWatch.durationMax / 2)
        }
    }

    @Test(arguments: [true, false])
    func `a queued step runs once, on the node that becomes free`(waitsAtCoordinator: Bool) async throws {
        try await TestCluster.with(2, slots: 1) { cluster in
            let (busy, free) = (cluster.nodes[waitsAtCoordinator ? 0 : 1], cluster.nodes[waitsAtCoordinator ? 1 : 0])
            let (freed, never) = (Promise<Void>(), Promise<Void>())
            let request = BuildRequest(reference: "b", session: cluster.session("s"))
            let handle = try await cluster.nodes[0].builds.beginBuild(request)
            let result = try await handle.load(TestGraph.chain(["echo made > /o", "cat /o /o > /p"]))
            try await withThrowingTaskGroup(of: Void.self) { group in
                defer { group.cancelAll() }
                group.addTask { try await occupy(busy, until: never) }
                // The longer queue sends the step to the other node.
                for _ in 0..<4 { group.addTask { try await occupy(free, until: freed) } }
                try await TestCluster.wait("all slots are taken") {
                    busy.slots.current.running == 1 && free.slots.current.queued == 3
                }
                async let made = handle.readFile(result, path: "/p", range: nil)
                try await TestCluster.wait("the step waits") { busy.slots.current.queued == 1 }
                freed.fulfil(())
                #expect(try await made == Array("made\nmade\n".utf8))
            }
            let counts = await [busy.counters().verticesExecuted, free.counters().verticesExecuted]
            #expect(counts == [0, 2] && busy.slots.current.queued == 0)
            await handle.abandon(reason: "the test is over")
        }
    }

    @Test func `a queued step with large inputs moves after a prefetch, which transfers them once`() async throws {
        try await TestCluster.with(2, slots: 1) { cluster in
            let (busy, free) = (cluster.nodes[0], cluster.nodes[1])
            let handle = try await busy.builds.beginBuild(BuildRequest(reference: "b", session: cluster.session("s")))
            let large = "busybox head -c 8000000 /dev/urandom > /large; echo > /o"
            _ = try await handle.readFile(try await handle.load(TestGraph.chain([large])), path: "/o", range: nil)
            let never = Promise<Void>()
            try await withThrowingTaskGroup(of: Void.self) { group in
                defer { group.cancelAll() }
                group.addTask { try await occupy(busy, until: never) }
                try await TestCluster.wait("the slot is taken") { busy.slots.current.running == 1 }
                let result = try await handle.load(TestGraph.chain([large, "busybox wc -c < /large > /p"]))
                #expect(try await handle.readFile(result, path: "/p", range: nil) == Array("8000000\n".utf8))
            }
            let counters = await free.counters()
            #expect(counters.verticesExecuted == 1)
            #expect((8_000_000..<16_000_000).contains(counters.layerBytesPulled))
            await handle.abandon(reason: "the test is over")
        }
    }

    @Test func `the profiles of steps, and durations in the former file, are loaded by the next scheduler`()
        async throws
    {
        try await TestCluster.with(2, slots: 1) { cluster in
            let (before, after) = (cluster.nodes[0].scheduler, cluster.nodes[1].scheduler)
            try #"{"RUN make -j#":7}"#.write(
                toFile: cluster.root + "/step-times.json", atomically: true, encoding: .utf8)
            await before.learn("RUN ld", in: .root, isShared: false) { $0.memoryBytes = 9 }
            for scheduler in [before, after] {
                await withTaskGroup(of: Void.self) { group in
                    group.addTask { await scheduler.persistProfiles(in: cluster.root, logger: cluster.nodes[0].logger) }
                    group.cancelAll()
                }
            }
            #expect(await after.profile(of: "RUN make -j8", in: .root)?.seconds == 7)
            #expect(await after.profile(of: "RUN ld", in: .root)?.memoryBytes == 9)
        }
    }
}
