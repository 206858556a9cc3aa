internal import Foundation
internal import Testing

extension EndToEnd {
    @Suite struct Egress {
        @Test func `the coordinator's lists and proxy apply to steps on a peer, and to sources`() async throws {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a", "b", "web"], in: workspace)
                let key = try await TestCluster.writeKey(in: workspace)
                let (own, web) = try (network.address(of: "a"), network.address(of: "web"))
                let tables = try workspace.write(
                    "[scope.open]\negress-allow = ['\(web)']\n[scope.closed]\negress-deny = ['\(web)/32']\n",
                    to: "a.toml")
                var nodes: [TestNode] = []
                for name in ["a", "b"] {
                    let node = try TestNode(
                        name, in: workspace, bind: "0.0.0.0:7946", join: name == "b" ? ["\(own):7946"] : [],
                        keyFile: key, namespace: network.namespace(of: name),
                        more: name == "a" ? ["--config", tables] : [])
                    try await node.start()
                    nodes.append(node)
                }
                let node = nodes[0]
                try await node.waitForMember("b", "alive")
                try await node.drain([node])
                _ = try workspace.start(
                    [
                        "nsenter", "--net=/run/netns/\(network.namespace(of: "web"))", "busybox", "httpd", "-f", "-h",
                        "/etc",
                    ])
                let base = try await BaseImage.make(in: workspace)
                let url = "http://\(web)/passwd"
                let step = try workspace.context("FROM base\nRUN busybox wget -qO /file \(url)\n")
                try await eventually("the server answers", state: { node.log }) {
                    try await node.build(step, base: base, ["--scope", "open"]).status == 0
                }
                let sources = try [url, "git://\(web)/r.git"].map { try workspace.context("FROM base\nADD \($0) /f\n") }
                for context in [step] + sources {
                    let result = try await node.build(context, base: base, ["--scope", "closed/child"])
                    #expect(result.status != 0 && result.errors.contains("egress-deny"), "\(result.errors)")
                }

                let output = try workspace.context("")
                let flags = [
                    "--scope", "open", "--proxy-network", "--provenance", "true", "-o", "type=local,dest=\(output)",
                ]
                let result = try await node.mustBuild(step, base: base, flags)
                #expect(result.errors.contains("- GET \(url) -> 200"), "\(result.errors)")
                #expect(try workspace.text(of: output + "/provenance.json").contains("\"\(url)\""))
            }
        }
    }
}
