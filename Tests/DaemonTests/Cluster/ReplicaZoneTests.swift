internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import OCI
internal import Snapshots
internal import Tasks
internal import Testing

@testable internal import Contexts
@testable internal import Coordinator
@testable internal import Daemon
@testable internal import History
@testable internal import NodeFixtures

@Suite(.serialized, .timeLimit(.minutes(3))) struct ReplicaZoneTests {
    @Test func `contexts and build records are replicated to the other zone`() async throws {
        let change = { @Sendable (parameters: inout NodeConfiguration) in
            parameters.worker.labels["zone"] = parameters.name == "n1" ? "b" : "a"
        }
        try await TestCluster.with(3, change: change) { cluster in
            let (coordinator, far) = (cluster.nodes[0], cluster.nodes[1])
            let layer = try coordinator.root.stores.snapshots.importDirectory(cluster.context)
            // The hash alone would send half of them to the third node.
            for number in UInt8(0)..<8 {
                let (directory, reference) = (Digest.of([number]), "b\(number)")
                var entry = HistoryEntry(reference: reference, created: UnixTime.now())
                entry.completed = entry.created
                try await coordinator.history.finishReplicated(entry)
                await coordinator.contextReplicator.replicate(layer, of: directory)
                try await TestCluster.wait("the other zone has both replicas") {
                    far.contextReplicator.replica(of: directory) != nil
                        && far.history.store.entry(of: reference) != nil
                }
            }
        }
    }

    @Test func `contexts and build records are replicated to a cordoned node if there is no other`() async throws {
        try await TestCluster.with(2) { cluster in
            let (coordinator, cordoned, directory) = (cluster.nodes[0], cluster.nodes[1], Digest.of([1]))
            try await cordoned.setDraining(node: "n1", true)
            try await TestCluster.wait("the cordon is known") { coordinator.cluster.peersInService.isEmpty }
            let layer = try coordinator.root.stores.snapshots.importDirectory(cluster.context)
            var entry = HistoryEntry(reference: "b", created: UnixTime.now())
            entry.completed = entry.created
            try await coordinator.history.finishReplicated(entry)
            await coordinator.contextReplicator.replicate(layer, of: directory)
            try await TestCluster.wait("it has both replicas") {
                cordoned.contextReplicator.replica(of: directory) != nil && cordoned.history.store.entry(of: "b") != nil
            }
        }
    }
}
