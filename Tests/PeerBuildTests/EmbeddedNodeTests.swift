import Daemon
import Foundation
import Registry
import Testing

@testable import PeerBuild

@Suite struct EmbeddedNodeTests {
    @Test func `an embedded node has a node's mirrors and limits, but not its cluster or its directory`() throws {
        let path = NSTemporaryDirectory() + "peerbuild-\(UUID().uuidString).toml"
        defer { try? FileManager.default.removeItem(atPath: path) }
        let file = """
            root = "/srv/node"
            [registry."docker.io"]
            mirrors = ["mirror.example"]
            [cluster]
            key-file = "/absent"
            slots = 0
            spare-slots = 3
            [log]
            level = "debug"
            """
        try file.write(toFile: path, atomically: false, encoding: .utf8)
        let configuration = try EmbeddedNode.configuration(environment: [
            "PEERBUILD_CONFIG": path, "PEERBUILD_JOIN": "seed.example:7946", "PEERBUILD_CACHE_TTL": "1h",
            "PEERBUILD_ADDR": "tcp://0.0.0.0:1234", "XDG_STATE_HOME": "/state",
        ])
        #expect(configuration.registries["docker.io"]?.mirrors == ["mirror.example"])
        #expect(configuration.cacheTTL == .seconds(3_600))
        #expect(configuration.cluster.join.isEmpty)
        #expect(configuration.cluster.keyFile == nil)
        #expect(configuration.worker.slots > 0)
        #expect(configuration.worker.spareSlots == 3)
        #expect(configuration.log.level == .error)
        #expect(configuration.root == "/state/peerbuild")
    }
}
