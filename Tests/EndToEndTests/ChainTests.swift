internal import Foundation
internal import Testing

/// Data locality of linear builds, measured with the kernel's byte counters.
extension EndToEnd {
    @Suite struct Chains {
        static let dockerfile = """
            FROM base
            COPY greeting /greeting
            RUN head -c 3000000 /dev/urandom > /big
            RUN wc -c < /big > /size
            RUN cat /greeting /size > /both
            CMD ["cat", "/both"]
            """
        /// The number of executed steps in the chain.
        ///
        /// The base image is only loaded.
        static let steps = 4
        /// An upper bound for the gossip, cache confirmations and claims of one build.
        static let controlBytesMax = 64 * 1_024

        @Test func `a linear build transfers no layers, and is fully cached on a second node`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b", "c"], in: workspace, namespaces: true)
                let network = try #require(cluster.network)
                let context = try workspace.context(Self.dockerfile, ["greeting": "hello\n"])
                let before = try await network.tcpBytes()

                try await cluster["a"].mustBuild(context, base: cluster.base)
                // `explain` reads the manifests of layers, so it comes after each measurement.
                let moved = try await network.tcpBytes() - before
                #expect(moved < Self.controlBytesMax)
                let explanation = try await cluster["a"].explain()
                #expect(explanation.executed.count == Self.steps)
                #expect(Set((explanation.vertices ?? []).filter { $0.outcome == "executed" }.map(\.node)) == ["a"])
                #expect(try await cluster.executions() == Self.steps)
                #expect(try await cluster.layerBytesPulled() == 0)

                // Without an output, no layers have to be transferred to the second node.
                try await cluster["b"].mustBuild(context, base: cluster.base)
                #expect(try await network.tcpBytes() - before < 2 * Self.controlBytesMax)
                #expect(try await cluster["b"].explain().executed == [])
                #expect(try await cluster.executions() == Self.steps)
                #expect(try await cluster.layerBytesPulled() == 0)

                // An export transfers the layers once, and nothing else.
                let image = workspace.path + "/image.tar"
                try await cluster["c"].mustBuild(context, base: cluster.base, ["-o", "type=oci,dest=\(image)"])
                #expect(try await cluster["c"].explain().executed == [])
                #expect(try await cluster.executions() == Self.steps)
                let pulled = try await cluster.layerBytesPulled()
                #expect((3_000_000..<3_500_000).contains(pulled), "pulled \(pulled) bytes for layers of 3,000,000")
                // Prove that the counter does see layer transfers.
                #expect(try await network.tcpBytes() - before > 3_000_000)

                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }
    }
}
