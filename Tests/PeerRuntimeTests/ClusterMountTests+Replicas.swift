import ClusterModel
import Foundation
import Gossip
import Home
import LLB
import OCI
import Peers
import Ports
import Snapshots
import Solver
import SwiftProtobuf
import Synchronization
import Testing
import Wire
import Worker

@testable import Executing
@testable import PeerRuntime

extension ClusterMountTests {
    @Test func `an idle node takes spares that outlive their holder`() async throws {
        try await Self.with(2, change: { $0.mounts.spareDelay = .zero }) { cluster in
            for script in ["busybox head -c 9999 /dev/urandom > a", "echo > b"] {
                try await Self.run(script, at: 0, cluster)
                let layer = try await Self.version(at: cluster.nodes[0])
                try await TestCluster.wait("the spare is there") {
                    cluster.nodes[1].executing.mounts.versions.values.contains(layer)
                }
            }
            try await cluster.nodes[0].removeUsage(Self.mounts(of: cluster.nodes[0])) { _ in }
            let shown = Output()
            try await Self.run("echo *", at: 1, cluster, shown: shown)
            #expect(shown.text.hasSuffix("a b\n") && !shown.text.contains("merging"))
        }
    }

    @Test func `messages come back whole, and cut ones are refused`() throws {
        var status = MountStatus(generation: MountGeneration().reset(by: 7, unixMilliseconds: 8))
        status.failure = .init(reason: "too large", isPermanent: true)
        let snapshot = KeptMount.Snapshot(layer: LayerDescriptor(id: .of([2]), bytes: 3), vector: status.vector)
        for message: MountMessage in [
            .find(status.generation), .status(status), .open(generation: 7, beyond: status.vector), .snapshot(nil),
            .snapshot(snapshot), .verify(.of([6])), .replicate(id: "/c", bytes: 9, isUrgent: true),
            .done(refusal: "no"), .working,
        ] {
            let bytes = message.encoded(about: Digest.of([1]).hex)
            let matches = (0...bytes.count).filter {
                (try? MountMessage.decode(Array(bytes[..<$0])))?.message == message
            }
            #expect(matches == [bytes.count])
        }
    }
}
