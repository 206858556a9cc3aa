import ClusterModel
import Coordinator
import Foundation
import Interfaces
import Testing
import Worker

@testable import Daemon
@testable import NodeFixtures

/// Steps that need a device that only some nodes have.
@Suite(.serialized, .timeLimit(.minutes(2)))
struct DeviceStepTests {
    private static let card = """
        cdiVersion: "0.6.0"
        kind: vendor.example/card
        devices:
        - name: one
          containerEdits:
            env: [CARD=here]
        """

    private func build(device: String, at coordinator: Node, _ cluster: TestCluster) async throws {
        var request = BuildRequest(reference: device, session: cluster.session("s"))
        request.identity.entitlements = ["device"]
        let handle = try await coordinator.builds.beginBuild(request)
        var graph = TestGraph()
        let directory = graph.directory()
        let step = graph.run("[ $CARD = here ]", on: directory, device: device)
        let reference = try await handle.load(try graph.definition(for: step))
        _ = try await handle.run(exporting: BuildResult(references: .single(reference)))
    }

    @Test func `a step runs on a node that has its device`() async throws {
        let directory = NSTemporaryDirectory() + "peerbuild-devices-\(UUID().uuidString)"
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: directory) }
        try Data(Self.card.utf8).write(to: URL(filePath: directory + "/card.yaml"))
        let change = { @Sendable (parameters: inout NodeConfiguration) in
            parameters.devices = CDISettings(directories: parameters.name == "n1" ? [directory] : [])
        }
        try await TestCluster.with(2, change: change) { cluster in
            let coordinator = cluster.nodes[0]
            #expect(coordinator.builds.worker.devices.isEmpty)
            #expect(cluster.nodes[1].builds.worker.devices.map(\.name) == ["vendor.example/card=one"])
            try await build(device: "vendor.example/card=one", at: coordinator, cluster)
            let report = try #require(await coordinator.report(ofBuild: "vendor.example/card=one"))
            #expect(report.vertices.first { $0.outcome == .executed }?.node == "n1")

            let error = await #expect(throws: BuildError.self) {
                try await build(device: "vendor.example/card=two", at: coordinator, cluster)
            }
            #expect(error?.message.contains("required device \"vendor.example/card=two\" is not registered") == true)
        }
    }
}
