internal import ClusterModel
internal import Foundation
internal import Glibc
internal import Testing

/// Nodes that are killed during a layer transfer.
///
/// The rate limit makes the transfer take seconds.
extension EndToEnd {
    @Suite struct TransferKills {
        /// The number of rounds of each test, each with its own seed.
        private static let rounds =
            1...(ProcessInfo.processInfo.environment["PEERBUILD_E2E_ROUNDS"].flatMap(UInt64.init) ?? 3)
        /// The layer has random bytes, which do not compress.
        private static let layerBytes = 48_000_000

        private static let large = "RUN head -c \(layerBytes) /dev/urandom > /large"
        private static let sum = "RUN sha256sum /large > /sum"
        /// Another step with the same result, which no node has.
        private static let sumAgain = "RUN cat /large | sha256sum > /sum"

        @Test(arguments: rounds)
        func `a killed puller resumes its transfer, and the build fails over`(seed: UInt64) async throws {
            try await withWorkspace { workspace in
                let cluster = try await Self.start(["holder", "home", "puller"], in: workspace)
                let (coordinator, puller) = (try cluster["home"], try cluster["puller"])
                try await Self.make(at: ["holder"], cluster, workspace)
                // The coordinator runs no steps while another node is available.
                try await coordinator.drain([cluster["holder"], coordinator])

                let tree = workspace.path + "/tree"
                let build = try Self.startBuild(at: coordinator, cluster, workspace, tree)
                try await Self.waitForBytes(at: puller, seed: seed, build)
                try await puller.crash()
                let result = try await build.end()
                #expect(result.status == 0, "\(result.errors)")
                try await Self.expectSum(tree, workspace)
                let step = try await coordinator.explain().vertex(Self.sum)
                #expect(step.node == "home" && step.attempts == 2, "\(step)")

                try await puller.start()
                try await puller.waitForMember("home", "alive")
                // The puller has to read the layer itself, or one of the others would export what it holds.
                try await puller.drain([cluster["holder"], coordinator])
                let again = workspace.path + "/again"
                let second = try await Self.startBuild(at: puller, cluster, workspace, again, Self.sumAgain).end()
                #expect(second.status == 0, "\(second.errors)")
                try await Self.expectSum(again, workspace)
                let counters = try await puller.status().counters
                #expect(counters.layerBytesResumed > 0)
                #expect(counters.layerBytesPulled + counters.layerBytesResumed >= Self.layerBytes)
                #expect(counters.layerBytesPulled < Self.layerBytes)
                // The build's report agrees, and the link carried the pulled bytes.
                let explanation = try await puller.explain()
                #expect(explanation.resumed == counters.layerBytesResumed)
                #expect(explanation.pulledBytes == counters.layerBytesPulled)
                let received = try await puller.status().links.reduce(0) { $0 + $1.bytesIn }
                #expect(received >= counters.layerBytesPulled)
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test(arguments: rounds)
        func `killing one of two holders costs only its share of the transfer`(seed: UInt64) async throws {
            try await withWorkspace { workspace in
                let cluster = try await Self.start(["one", "two", "home"], in: workspace)
                let coordinator = try cluster["home"]
                try await Self.make(at: ["one", "two"], cluster, workspace)
                try await coordinator.drain([cluster["one"], cluster["two"]])

                let tree = workspace.path + "/tree"
                let victim = try cluster[seed % 2 == 0 ? "one" : "two"]
                let before = try await Self.served(by: ["one", "two"], cluster)
                let build = try Self.startBuild(at: coordinator, cluster, workspace, tree)
                try await Self.waitForBytes(at: coordinator, seed: seed, build)
                // Both holders serve the same pull.
                let served = try await Self.served(by: ["one", "two"], cluster)
                #expect(served[0] > before[0] && served[1] > before[1], "\(before), \(served)")
                try await victim.crash()
                let result = try await build.end()
                #expect(result.status == 0, "\(result.errors)")
                try await Self.expectSum(tree, workspace)
                let explanation = try await coordinator.explain()
                #expect(explanation.executed.allSatisfy { $0.hasSuffix(Self.sum) }, "\(explanation.executed)")
                #expect(try explanation.vertex(Self.sum).attempts == 1)
                #expect(Set(explanation.served.keys) == ["one", "two"], "\(explanation)")
                #expect(explanation.served.values.reduce(0, +) == explanation.pulledBytes, "\(explanation)")
                try await victim.start()
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test(arguments: rounds)
        func `if the only holder is killed, the step is rerun on another node`(seed: UInt64) async throws {
            try await withWorkspace { workspace in
                // On a busy machine, a faster transfer can end before the kill.
                let cluster = try await Self.start(["holder", "home"], in: workspace, rateLimit: "4MB")
                let (holder, coordinator) = (try cluster["holder"], try cluster["home"])
                try await Self.make(at: ["holder"], cluster, workspace)
                try await coordinator.drain([holder])

                let tree = workspace.path + "/tree"
                let build = try Self.startBuild(at: coordinator, cluster, workspace, tree)
                try await Self.waitForBytes(at: coordinator, seed: seed, build)
                try await holder.crash()
                let result = try await build.end()
                #expect(result.status == 0, "\(result.errors)")
                try await Self.expectSum(tree, workspace)
                let explanation = try await coordinator.explain()
                for name in [Self.large, Self.sum] {
                    let step = try explanation.vertex(name)
                    #expect(step.node == "home" && step.outcome == "executed", "\(step)")
                }
                try await holder.start()
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        // MARK: Helpers

        private static func start(
            _ names: [String], in workspace: Workspace, rateLimit: String = "16MB"
        ) async throws -> TestCluster {
            let file = try workspace.write("[transfer]\nrate-limit = \"\(rateLimit)\"\n", to: "config.toml")
            return try await TestCluster.start(names, in: workspace, namespaces: true, more: ["--config", file])
        }

        /// Builds the large layer on the first node, and lets the others fetch it.
        private static func make(
            at names: [String], _ cluster: TestCluster, _ workspace: Workspace
        ) async throws {
            let context = try workspace.context("FROM base\n\(large)\n")
            for name in names {
                let copy = workspace.path + "/copy-\(name)"
                try await cluster[name].mustBuild(context, base: cluster.base, ["-o", "type=local,dest=\(copy)"])
            }
            // Wait until each node knows all cache keys of the holders. The large layer's key is the newest.
            for node in cluster.nodes {
                try await eventually("\(node.name) has heard of the layer", state: { node.log }) {
                    let status = try await node.status()
                    guard status.gossip.cacheMap.digestsBehind == 0 else { return false }
                    for name in names {
                        let own = try await cluster[name].status().members.first { $0.name == name }?.cacheKeys ?? 0
                        let knownKeys = status.members.first { $0.name == name }?.cacheKeys ?? 0
                        if own < 2 || knownKeys < own { return false }
                    }
                    return true
                }
            }
        }

        private static func startBuild(
            at node: TestNode, _ cluster: TestCluster, _ workspace: Workspace, _ tree: String, _ sum: String = sum
        ) throws -> Command {
            let context = try workspace.context("FROM base\n\(large)\n\(sum)\n")
            return try node.startBuild(context, base: cluster.base, ["-o", "type=local,dest=\(tree)"])
        }

        /// Waits until between a twentieth and three quarters of the layer have arrived.
        private static func waitForBytes(at node: TestNode, seed: UInt64, _ build: Command) async throws {
            var random = SplitMix64(seed: seed)
            let start = try await node.status().counters.layerBytesPulled
            let wanted = Int.random(in: layerBytes / 20...layerBytes * 3 / 4, using: &random)
            try await eventually("\(wanted) bytes have come", within: 60, state: { build.errors + node.log }) {
                guard build.isRunning else { throw HarnessFailure("the build is over: \(build.errors)") }
                return try await node.status().counters.layerBytesPulled - start >= wanted
            }
        }

        private static func served(by names: [String], _ cluster: TestCluster) async throws -> [Int] {
            var bytes: [Int] = []
            for name in names { bytes.append(try await cluster[name].status().counters.layerBytesServed) }
            return bytes
        }

        private static func expectSum(_ tree: String, _ workspace: Workspace) async throws {
            let sum = try await workspace.check(["sha256sum", tree + "/large"]).prefix(64)
            #expect(try workspace.text(of: tree + "/sum").prefix(64) == sum)
        }
    }
}
