internal import Foundation
internal import Testing

/// Network partitions.
extension EndToEnd {
    @Suite struct Partition {
        /// Long enough for each half to declare the other dead, which takes four periods of one second.
        private static let cutSeconds = 20

        @Test func `both halves of a partition build, and after healing each reuses the other's results`() async throws
        {
            try await withWorkspace { workspace in
                let names = ["a", "b", "c", "d", "e"]
                let cluster = try await TestCluster.start(names, in: workspace, namespaces: true)
                let network = try #require(cluster.network)
                let (left, right) = (["a", "b"], ["c", "d", "e"])
                try await network.cut(left, from: right)
                let end = ContinuousClock.now + .seconds(Self.cutSeconds)
                // Each half runs this step and gets its own result.
                let same = try workspace.context(
                    "FROM base\nRUN head -c 30 /dev/urandom | od >/same\nRUN cp /same /copy\n")
                for name in ["a", "c"] { try await cluster[name].mustBuild(same, base: cluster.base) }
                var rounds = 0
                while ContinuousClock.now < end {
                    let builds = try ["a", "c"].map { name in
                        let context = try workspace.context("FROM base\nRUN echo \(rounds) > /\(name)\n")
                        return try cluster[name].startBuild(context, base: cluster.base)
                    }
                    for build in builds {
                        let result = try await build.end()
                        #expect(result.status == 0, "\(result.errors)")
                    }
                    rounds += 1
                }
                for (node, lost) in [("b", right), ("d", left)] {
                    for name in lost { try await cluster[node].waitForMember(name, "dead") }
                }

                try await network.heal()
                for node in cluster.nodes {
                    try await eventually("\(node.name) has all back", state: { node.log }) {
                        try await node.status().alive == Set(names)
                    }
                }
                try await eventually("all nodes have one result", within: 60, state: { cluster.nodes[0].log }) {
                    var digests: Set<String> = []
                    for node in cluster.nodes {
                        let file = workspace.path + "/digest-" + node.name
                        try await node.mustBuild(
                            same, base: cluster.base, ["-o", "type=oci,dest=/dev/null", "--iidfile", file])
                        digests.insert(try String(contentsOfFile: file, encoding: .utf8))
                    }
                    return digests.count == 1
                }
                let both = """
                    FROM base AS left
                    RUN echo 0 > /a
                    FROM base AS right
                    RUN echo 0 > /c
                    FROM base
                    COPY --from=left /a /
                    COPY --from=right /c /
                    """
                for name in ["b", "e"] {
                    let node = try cluster[name]
                    try await node.mustBuild(try workspace.context(both), base: cluster.base)
                    let executed = try await node.explain().executed
                    #expect(!executed.contains { $0.contains("RUN") }, "\(name): \(executed)")
                }
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }
    }
}
