internal import Foundation
internal import RegistryFixtures
internal import Testing

extension EndToEnd {
    /// `peerbuild image` and `peerbuild history`.
    @Suite struct ImageCommands {
        private struct Image: Decodable {
            struct Manifest: Decodable {
                var platform: String
                var attestation: Bool
            }

            var digest: String
            var build: String
            var holders: [String]
            var manifests: [Manifest]
        }

        @Test func `after all nodes have stopped, the first list waits for a holder that starts later`() async throws {
            try await withWorkspace { workspace in
                let cluster: TestCluster = try await TestCluster.start(["a", "b"], in: workspace)
                let first: TestNode = try cluster["a"]
                let context: String = try workspace.context("FROM scratch\nCOPY one /\n", ["one": "1"])
                try await first.mustBuild(context, base: cluster.base, ["--save", "-t", "app:1"])
                let list: [String] = ["image", "ls", "--format", "json"]
                let before: String = try await first.command(list).output
                for node in cluster.nodes { try await node.stop() }
                try await first.start()
                let listing: Command = try workspace.start([try TestNode.binary()] + list + ["--addr", first.address])
                let later: TestNode = try TestNode(
                    "b", in: workspace, join: [try await first.peerAddress()], keyFile: workspace.path + "/key")
                try await later.start()
                #expect(try await listing.end().output == before)
            }
        }

        @Test(.enabled(if: DockerRegistry.canAuthenticate))
        func `a holder pushes a saved image with the credentials of another node's client`() async throws {
            let registry = try await DockerRegistry.start(user: "ci", password: "marker")
            defer { registry.stop() }
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(
                    ["a", "b", "c"], in: workspace, more: ["--http", "127.0.0.1:0"])
                let context = try workspace.context("FROM scratch\nCOPY one /\n", ["one": "1"])
                let built = try await cluster.nodes[0].mustBuild(
                    context, base: cluster.base,
                    ["--save", "-t", "app:1", "-t", "app:old", "--provenance", "mode=min"] + [
                        "--platform", "linux/amd64,linux/arm64",
                    ])
                let inspected = try await cluster.nodes[1].command(["image", "inspect", "--format", "json", "app:1"])
                try #require(inspected.status == 0, "\(inspected)")
                let image = try JSONDecoder().decode(Image.self, from: Data(inspected.output.utf8))
                for isAttestation in [false, true] {
                    let platforms = image.manifests.filter { $0.attestation == isAttestation }.map(\.platform)
                    #expect(platforms == ["linux/amd64", "linux/arm64"])
                }
                let holder = try cluster[try #require(image.holders.first)]
                let other = try #require(cluster.nodes.first { !image.holders.contains($0.name) })
                #expect(try await other.command(["image", "ls", "app"]).output.contains("app:1 "))
                let usage = try await other.command(["du", "--node", holder.name, "--filter", "type==saved.image"])
                #expect(usage.output.contains("saved images of app"), "\(usage)")
                let listed = try await workspace.check([
                    "curl", "-sf", "\(built.output.prefix { $0 != "/" })/live/images",
                ])
                #expect(listed.contains(#""count":2"#) && listed.contains(#""name":"app:1""#))

                var destination = registry.host + "/released:1"
                func push(password: String) async throws -> Command.Result {
                    try workspace.write(
                        #"{"auths":{"\#(registry.host)":{"username":"ci","password":"\#(password)"}}}"#,
                        to: "config.json")
                    return try await workspace.run(
                        [try TestNode.binary(), "image", "push", "--addr", other.address, "app:1", destination],
                        environment: ["DOCKER_CONFIG": workspace.path])
                }
                #expect(try await push(password: "wrong").status == 1)
                let pushed = try await push(password: "marker")
                #expect(pushed.output == "\(destination)@\(image.digest)\n", "\(pushed)")
                #expect(pushed.errors.contains("pushing from node \(holder.name)\n"), "\(pushed)")
                #expect(!pushed.errors.contains("pushing from node \(other.name)\n"), "\(pushed)")
                // The registry accepts an index only if it has all manifests, and those only with their blobs.
                let tag = "/data/docker/registry/v2/repositories/released/_manifests/tags/1/current/link"
                #expect(try workspace.text(of: registry.directory + tag) == image.digest)
                let own = try await other.command(["image", "push", "app:1", "peerbuild.internal/app:2"])
                #expect(own.status == 1 && own.errors.contains("the cluster itself"), "\(own)")

                #expect(try await other.command(["image", "rm", "app:old"]).output == "app:old@\(image.digest)\n")
                let gone = try await holder.command(["image", "inspect", "app:old"])
                #expect(gone.status == 1 && gone.errors.contains("no saved image app:old"), "\(gone)")
                let record = try await other.command(["history", "inspect", image.build])
                #expect(record.output.contains("completed") && record.output.contains(image.digest), "\(record)")

                let silent = try await LoopbackHTTPServer.start { _ in .init(200, silentAfter: -1) }
                let hanging = ["image", "push", "app:1", silent.host + "/slow:1"]
                async let stopped = other.command(hanging)
                let reference = try await eventually("the push is listed at another node") {
                    try await holder.status().activities.first?.ref
                }
                #expect(try await holder.command(["status"]).output.contains(reference))
                #expect(try await holder.command(["cancel", reference]).status == 0)
                let result = try await stopped
                #expect(result.status != 0 && result.errors.contains("peerbuild cancel"), "\(result)")
                try await silent.stop()

                try await holder.crash()
                destination = registry.host + "/again:1"
                let again = try await push(password: "marker")
                #expect(again.output == "\(destination)@\(image.digest)\n", "\(again)")
            }
        }

        @Test func `history lists a failed build at another node, and prints its log and its error`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let (builder, other) = (cluster.nodes[0], cluster.nodes[1])
                #expect(try await other.command(["history", "logs"]).errors.contains("has no builds"))
                let context = try workspace.context("FROM base\nRUN echo mark$((6*7)); exit 3\n")
                #expect(try await builder.build(context, base: cluster.base).status == 1)
                try await eventually("the build is listed") {
                    try await other.command(["history", "ls", "--filter", "status==error"]).output.contains(" error ")
                }
                let completed = ["history", "ls", "--filter", "status==completed", "--format", "json"]
                #expect(try await other.command(completed).output.isEmpty)
                let log = try await other.command(["history", "logs"])
                #expect(log.status == 0 && log.output.contains("mark42"), "\(log)")
                #expect(try await other.command(["history", "inspect"]).output.contains("exit code: 3"))
                let unknown = try await other.command(["history", "logs", "unknown"])
                #expect(unknown.status == 1 && unknown.errors.contains("peerbuild history ls"), "\(unknown)")
            }
        }
    }
}
