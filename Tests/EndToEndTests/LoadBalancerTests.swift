internal import Foundation
internal import Glibc
internal import StepFixtures
internal import Testing

extension EndToEnd {
    /// A cluster behind Debian's HAProxy, with the example's configuration.
    @Suite struct LoadBalancer {
        private static let names = ["a", "b", "c"]

        /// Three nodes behind HAProxy, which runs on the client's machine.
        private struct Deployment {
            let workspace: Workspace
            let network: NamespaceNetwork
            let cluster: TestCluster
            let certificates: TestCertificates

            init(in workspace: Workspace) async throws {
                self.workspace = workspace
                network = try await NamespaceNetwork.make(names + ["lb"], in: workspace)
                certificates = try await TestCertificates.make("tls", in: workspace)
                cluster = try await TestCluster.start(
                    names, in: workspace, network: network, more: certificates.nodeFlags)
            }

            func startHAProxy(replacing changes: [String: String] = [:]) async throws -> Command {
                var text = try workspace.text(of: TestCertificates.examples + "/haproxy.cfg")
                for (old, new) in changes {
                    try #require(text.contains(old))
                    text = text.replacing(old, with: new)
                }
                let file = try workspace.write(text.replacing("10.0.0.", with: "10.213.0."), to: "haproxy.cfg")
                let haproxy = try workspace.start(network.command(on: "lb", ["haproxy", "-db", "-f", file]))
                let status = network.command(on: "lb", [try TestNode.binary(), "status"] + certificates.clientFlags)
                try await eventually("HAProxy serves", state: { haproxy.errors }) {
                    try await workspace.run(status).status == 0
                }
                return haproxy
            }

            /// Starts a build, calls `fault` with its coordinator while a step runs, and expects the right result.
            ///
            /// - Returns: the client's standard error.
            @discardableResult
            func buildThrough(_ word: String, fault: (TestNode) async throws -> Void) async throws -> String {
                let context = try workspace.context(
                    "FROM base\nCOPY word /\nRUN echo begun; \(StepPause.command); cp word out\nFROM scratch\nCOPY --from=0 /out /",
                    ["word": word])
                let flags = ["--progress", "plain", "--build-context", cluster.base.argument, "-o", context + "-out"]
                let build = try workspace.start(
                    network.command(
                        on: "lb", [try TestNode.binary(), "build"] + flags + certificates.clientFlags + [context]))
                try await eventually("the step runs", state: { build.errors }) { build.errors.contains(" begun\n") }
                var coordinator: TestNode?
                for node in cluster.nodes where node.process?.isRunning == true {
                    if try await node.status().builds.contains(where: { $0.home == node.name }) { coordinator = node }
                }
                try await fault(try #require(coordinator))
                try await eventually("the client notices", within: 120, state: { build.errors }) {
                    build.errors.contains("is unreachable")
                }
                let result = try await workspace.resumeSteps(of: build)
                try #require(result.status == 0, "\(result.errors)")
                #expect(try workspace.text(of: context + "-out/out") == word)
                return result.errors
            }

            /// Simulates a power loss: the node's machine stops responding without a reset.
            func cutPower(of node: TestNode) async throws {
                try await workspace.check(network.command(on: node.name, ["ip", "link", "set", "eth0", "down"]))
                try await node.crash()
            }
        }

        @Test func `a build fails over when its coordinator is killed, and when it loses power`() async throws {
            try await withWorkspace { workspace in
                let deployment = try await Deployment(in: workspace)
                _ = try await deployment.startHAProxy(
                    replacing: ["tcp-ut 15s": "tcp-ut 2s", "srvtcpka-idle 5s": "srvtcpka-idle 1s"])
                try await deployment.buildThrough("killed") { try await $0.crash() }
                let errors = try await deployment.buildThrough("power") { try await deployment.cutPower(of: $0) }
                // HAProxy has to close the connection, because buildx has no timeout of its own. Version 2.6.12 does
                // not if tcp-ut is on a default-server line.
                #expect(!errors.contains("no answer for"), "\(errors)")
            }
        }

        @Test func `a build survives a restart of the load balancer`() async throws {
            try await withWorkspace { workspace in
                let deployment = try await Deployment(in: workspace)
                // Make the client reconnect to the same coordinator.
                let first = ["balance leastconn": "balance first"]
                let haproxy = try await deployment.startHAProxy(replacing: first)
                try await deployment.buildThrough("restart") { _ in
                    haproxy.send(SIGKILL)
                    _ = try await haproxy.end()
                    _ = try await deployment.startHAProxy(replacing: first)
                }
            }
        }

        @Test(.enabled(if: isFullSize, "waits for the client's timeout of 30 s; set PEERBUILD_E2E_FULL"))
        func `a build fails over although the load balancer keeps the dead connection open`() async throws {
            try await withWorkspace { workspace in
                let deployment = try await Deployment(in: workspace)
                _ = try await deployment.startHAProxy(replacing: [
                    " tcp-ut 15s": "", "option srvtcpka": "",
                ])
                try await deployment.buildThrough("power") { try await deployment.cutPower(of: $0) }
            }
        }

        @Test func `nodes form a cluster through one virtual address, and are not ready while they are alone`()
            async throws
        {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(Self.names, in: workspace)
                let key = try await TestCluster.writeKey(in: workspace)
                // As kube-proxy does for a Service: each connection goes to one of the pods, which may be the caller.
                let rules = try workspace.write(
                    """
                    table ip service { chain output { type nat hook output priority -100;
                        ip daddr 10.213.0.99 dnat to numgen inc mod 3 map { 0: 10.213.0.1, 1: 10.213.0.2, 2: 10.213.0.3 }
                    }; }
                    """, to: "service")
                var nodes: [TestNode] = []
                for name in Self.names {
                    try await workspace.check(network.command(on: name, ["nft", "-f", rules]))
                    nodes.append(
                        try TestNode(
                            name, in: workspace, bind: try network.address(of: name) + ":7946",
                            join: ["10.213.0.99:7946"], keyFile: key, namespace: network.namespace(of: name),
                            more: ["--seed-timeout", name == "a" ? "1s" : "10m"]))
                }
                func readiness(_ name: String) async throws -> String {
                    let curl = ["curl", "-s", "--noproxy", "*", "-w", "%{http_code}", "127.0.0.1:7980/readyz"]
                    return try await workspace.run(network.command(on: name, curl)).output
                }
                try await nodes[0].start()
                try await eventually("the seed timeout of a ends") { try await readiness("a") == "ok\n200" }
                try await nodes[0].stop()

                try await nodes[1].start()
                try await eventually("b is not ready") { try await readiness("b") == "joining\n503" }
                try await nodes[2].start()
                try await nodes[0].start()
                for node in nodes {
                    try await eventually("\(node.name) sees all", within: 15, state: { node.log }) {
                        try await node.status().alive.count == 3
                    }
                }
                try await eventually("b is ready") { try await readiness("b") == "ok\n200" }
            }
        }
    }
}
