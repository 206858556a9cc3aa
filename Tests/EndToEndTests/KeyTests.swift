internal import Foundation
internal import Glibc
internal import Testing

/// Key rotation in a running cluster.
extension EndToEnd {
    @Suite struct Keys {
        private struct Key: Codable, Hashable {
            var fingerprint: String
            var state: String
        }

        private static func keys(_ node: TestNode) async throws -> [Key] {
            let result = try await node.command(["keys", "list", "--format", "json"])
            return try JSONDecoder().decode([Key].self, from: Data(result.output.utf8))
        }

        @Test func `a key rotation does not fail a running build, and an offline node catches up`() async throws {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace)
                let cluster = try await TestCluster.start(["a", "b", "c"], in: workspace)
                let (a, b, c) = (try cluster["a"], try cluster["b"], try cluster["c"])
                let old = try #require(try await Self.keys(a).first)
                let port = try await c.peerAddress()
                try await c.crash()
                for node in [a, b] { try await node.waitForMember("c", "dead") }

                let context = try workspace.context(
                    "FROM base\n" + (0..<6).map { "RUN sleep 1; echo \($0) >/\($0)\n" }.joined())
                let build = try b.startBuild(context, base: base)
                #expect(try await a.command(["keys", "rotate"]).status == 0)
                #expect(try await build.end().status == 0)

                let ring = try await Self.keys(a)
                #expect(ring.map(\.state) == ["seals", "retired"] && ring.last?.fingerprint == old.fingerprint)
                #expect(try await Self.keys(b) == ring)

                // The node restarts with only the old key, and gets no manual help.
                let again = try TestNode(
                    "c", in: workspace, bind: port, keyFile: workspace.path + "/key", root: c.root)
                try await again.start()
                for node in [a, b] { try await node.waitForMember("c", "alive") }
                try await eventually("c has the new key") { try await Self.keys(again) == ring }
                try await again.mustBuild(context, base: base)
                #expect(try await again.stop() == 0)
            }
        }

        /// Starts a node that must not be able to join `seed`, and stops it.
        private static func expectRefused(
            by seed: TestNode, keyFile: String?, launcher: [String] = [], in workspace: Workspace
        ) async throws {
            let name = "stranger-\(UUID().uuidString.prefix(4).lowercased())"
            let stranger = try TestNode(
                name, in: workspace, join: [try await seed.peerAddress()], keyFile: keyFile, slots: 0,
                launcher: launcher)
            try await stranger.start()
            try await eventually("\(name) is refused", within: 60, state: { stranger.log }) {
                stranger.log.contains("refuses this node")
            }
            #expect(try await seed.status().state(of: name) == nil)
            try await stranger.stop()
        }

        @Test func `after a rotation, only the written key admits a new node, and a member that left returns`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let (a, b) = (try cluster["a"], try cluster["b"])
                let (old, new) = (workspace.path + "/key", workspace.path + "/new-key")
                // After its own restart, gossip at a no longer knows b.
                try await b.stop()
                try await a.stop()
                try await a.start()
                let notes = try workspace.write("notes", to: "notes", mode: 0o600)
                #expect(try await a.command(["keys", "rotate", "--out", notes]).status == 64)
                #expect(try await a.command(["keys", "rotate", "--out", workspace.path + "/no/key"]).status == 1)
                #expect(try await Self.keys(a).count == 1)
                #expect(try await a.command(["keys", "rotate", "--out", new]).status == 0)
                try await Self.expectRefused(by: a, keyFile: old, in: workspace)

                let seeds = [try await a.peerAddress()]
                for node in [
                    try TestNode("b", in: workspace, join: seeds, keyFile: old),
                    try TestNode("new", in: workspace, join: seeds, keyFile: new),
                ] {
                    try await node.start()
                    try await a.waitForMember(node.name, "alive", within: 60)
                    try await eventually("\(node.name) has the ring", within: 60) {
                        try await Self.keys(node).map(\.state) == ["seals", "retired"]
                    }
                    try await node.stop()
                }
            }
        }

        @Test func `a replaced key admits nobody, not even a former member`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                for node in cluster.nodes { try await node.stop() }
                let a = try TestNode(
                    "a", in: workspace, keyFile: try await TestCluster.writeKey(in: workspace, as: "new-key"))
                try await a.start()
                #expect(try await Self.keys(a).count == 1)
                let b = try TestNode(
                    "b", in: workspace, join: [try await a.peerAddress()], keyFile: workspace.path + "/key")
                try await b.start()
                try await eventually("b is refused", within: 60, state: { b.log }) {
                    b.log.contains("refuses this node")
                }
                #expect(try await a.status().alive == ["a"])
            }
        }

        @Test func `root does not use an account key that another account has created`() async throws {
            try await withWorkspace { workspace in
                let script = """
                    mount -t tmpfs tmpfs /var/lib && umask 77 && "$0" keygen >/var/lib/peerbuild-account.key &&
                    chown 4321 /var/lib/peerbuild-account.key &&
                    exec "$0" node --root "$1/root" --addr "unix://$1/node.sock" --bind 127.0.0.1:0 --join 127.0.0.1:1
                    """
                let result = try await workspace.run(
                    ["unshare", "--mount", "sh", "-c", script, try TestNode.binary(), workspace.path])
                #expect(result.status != 0 && result.errors.contains("belongs to another account"), "\(result)")
            }
        }

        @Test func `without a key file, only the nodes of the same account join`() async throws {
            try await withWorkspace { workspace in
                let a = try TestNode("a", in: workspace, keyFile: nil)
                try await a.start()
                let own = try TestNode("own", in: workspace, join: [try await a.peerAddress()], keyFile: nil)
                try await own.start()
                try await a.waitForMember("own", "alive", within: 60)
                #expect(try await a.command(["keys", "rotate"]).errors.contains("--cluster-key-file"))
                let user = try await OrdinaryUser(in: workspace)
                try await Self.expectRefused(by: a, keyFile: nil, launcher: user.launcher, in: workspace)
            }
        }

        @Test func `partitions that both rotated their keys converge on one key after healing`() async throws {
            try await withWorkspace { workspace in
                let names = ["a", "b", "c", "d"]
                let cluster = try await TestCluster.start(names, in: workspace, namespaces: true)
                let network = try #require(cluster.network)
                let halves = [["a", "b"], ["c", "d"]]
                try await network.cut(halves[0], from: halves[1])
                for (half, others) in [(halves[0], halves[1]), (halves[1], halves[0])] {
                    for name in half {
                        for other in others { try await cluster[name].waitForMember(other, "dead") }
                    }
                    #expect(try await cluster[half[0]].command(["keys", "rotate"]).status == 0)
                }
                var apart: Set<[Key]> = []
                for node in cluster.nodes { apart.insert(try await Self.keys(node)) }
                #expect(apart.count == 2)
                // Links survive short partitions and key changes. These nodes have no link to the other half.
                for (name, other) in [("c", "d"), ("d", "c")] {
                    try await cluster[name].crash()
                    try await cluster[name].start()
                    try await cluster[name].waitForMember(other, "alive")
                }

                try await network.heal()
                for node in cluster.nodes {
                    try await eventually("\(node.name) has all back", state: { node.log }) {
                        try await node.status().alive == Set(names)
                    }
                }
                // The keys of both halves decrypt, the old one during its grace period. All nodes encrypt with the same
                // key.
                try await eventually("all have one ring") {
                    var rings: Set<[Key]> = []
                    for node in cluster.nodes { rings.insert(try await Self.keys(node)) }
                    return rings.count == 1 && rings.first?.map(\.state) == ["seals", "opens", "retired"]
                }
                try await cluster["d"].mustBuild(
                    try workspace.context("FROM base\nRUN echo healed > /healed\n"), base: cluster.base)
                // The next rotation leaves one key in service.
                #expect(try await cluster["b"].command(["keys", "rotate"]).status == 0)
                #expect(try await Self.keys(cluster["c"]).map(\.state) == ["seals", "retired", "retired", "retired"])
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }
    }
}
