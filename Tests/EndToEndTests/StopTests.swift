internal import Foundation
internal import Glibc
internal import Testing

/// Node shutdown: every waiting client gets a response.
extension EndToEnd {
    @Suite struct Stops {
        @Test func `the leave command succeeds and stops the node, for four nodes in a row`() async throws {
            try await withWorkspace { workspace in
                let names = ["b", "c", "d", "e"]
                let cluster = try await TestCluster.start(["a"] + names, in: workspace)
                let a = try cluster["a"]
                for name in names {
                    let node = try cluster[name]
                    let result = try await node.command(["leave"])
                    #expect(result.status == 0, "\(result.errors)\(node.log)")
                    #expect(try await node.process?.end(within: 60).status == 0, "\(node.log)")
                    try await a.waitForMember(name, "left")
                }
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test func `a stopping node finishes its build, redirects new clients and replicates its results`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace, more: ["--drain-timeout", "1h"])
                let (a, b) = (try cluster["a"], try cluster["b"])
                let context = try workspace.context(
                    "FROM base\nRUN echo begun >&2; sleep 1; head -c 9 /dev/urandom >/o\n")
                let build = try a.startBuild(context, base: cluster.base)
                try await eventually("the step runs", state: { build.errors }) { build.errors.contains(" begun\n") }
                // The node cannot exit before its client resumes.
                build.send(SIGSTOP)
                a.send(SIGTERM)
                try await eventually("the node drains", state: { a.log }) {
                    try await a.status().members.first?.conditions.contains("draining") == true
                }
                let sent = try await workspace.run([
                    try TestNode.binary(), "build", "--addr", "\(a.address),\(b.address)",
                    try workspace.context("FROM scratch\nCOPY Dockerfile /\n"),
                ])
                #expect(sent.status == 0 && sent.errors.contains("node a is stopping"), "\(sent.errors)")
                build.send(SIGCONT)
                #expect(try await build.end(within: 60).status == 0, "\(build.errors)")
                #expect(try await a.process?.end(within: 60).status == 0, "\(a.log)")
                let again = try await b.mustBuild(context, base: cluster.base)
                #expect(!again.errors.contains(" begun\n"), "\(again.errors)\(a.log)")
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test func `a node that starts on a dead node's root under another name serves its results`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let (a, b) = (try cluster["a"], try cluster["b"])
                let context = try workspace.context("FROM base\nRUN echo begun >&2; echo 1 >/o\n")
                try await b.mustBuild(context, base: cluster.base)
                try await b.crash()
                // No seed is needed, because the root directory has the member list.
                let heir = try TestNode("heir", in: workspace, keyFile: workspace.path + "/key", root: b.root)
                try await heir.start()
                try await eventually("a knows the results under the new name", state: { a.log + heir.log }) {
                    let status = try await a.status()
                    return status.members.map(\.name) == ["a", "heir"] && status.members[1].cacheKeys > 0
                        && status.gossip.cacheMap.digestsBehind == 0
                }
                let again = try await a.mustBuild(context, base: cluster.base, ["-o", workspace.path + "/out"])
                #expect(!again.errors.contains(" begun\n") && heir.log.contains("from node b"), "\(again.errors)")
            }
        }

        @Test func `a second SIGTERM ends the drain and fails the running build with the reason`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace, more: ["--drain-timeout", "1h"])
                let node = try cluster["a"]
                let build = try node.startBuild(
                    try workspace.context("FROM base\nRUN sleep 300\n"), base: cluster.base)
                try await eventually("the step runs", state: { build.errors + node.log }) {
                    build.errors.contains("RUN sleep 300")
                }
                node.send(SIGTERM)
                try await eventually("the node waits", state: { node.log }) { node.log.contains("a second signal") }
                #expect(try await node.stop() == 0, "\(node.log)")
                let result = try await build.end(within: 60)
                #expect(result.status == 1)
                #expect(result.errors.contains("node a is stopping"), "\(result.errors)")
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }
    }
}
