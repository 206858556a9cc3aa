internal import Foundation
internal import RegistryFixtures
internal import Testing

extension EndToEnd {
    /// What the other accounts and the steps of a node's machine get from it.
    @Suite struct LocalAccounts {
        private static let socketGroup: String = "4712"
        private static let stranger: [String] = ["setpriv", "--reuid", "4711", "--regid", "4711", "--clear-groups"]
        private static let member: [String] = [
            "setpriv", "--reuid", "4711", "--regid", "4711", "--groups", socketGroup,
        ]

        /// Returns the command that runs the program as an account, which may have no access to its directory.
        private static func program(as account: [String], in workspace: Workspace) throws -> [String] {
            let copy: String = try workspace.write("", to: "peerbuild")
            let script: String = "mount --bind \"$0\" \(copy) && exec \"$@\""
            return ["unshare", "--mount", "sh", "-c", script, try TestNode.binary()] + account + [copy]
        }

        @Test func `the ports on loopback admit only those whom the socket admits`() async throws {
            try await withWorkspace { workspace in
                try await workspace.check(["chmod", "755", workspace.path])
                let http: String = "127.0.0.1:\(try DockerRegistry.freePort())"
                let api: String = "tcp://127.0.0.1:\(try DockerRegistry.freePort())"
                let node: TestNode = try TestNode(
                    "a", in: workspace, keyFile: nil,
                    more: ["--http", http, "--addr", api, "--allow-insecure-entitlement", "network.host"])
                try await node.start()
                try await workspace.check(["chgrp", Self.socketGroup, workspace.path + "/a.sock"])
                func status(_ path: String, as account: [String], _ more: [String] = []) async throws -> String {
                    let curl: [String] = ["curl", "-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}"]
                    return try await workspace.run(account + curl + more + ["http://" + http + path]).output
                }
                try await eventually("the HTTP port is open") { try await status("/livez", as: Self.stranger) == "200" }
                #expect(try await status("/metrics", as: Self.stranger) == "200")
                for (path, denial) in [("/live/builds", "403"), ("/live/images", "403"), ("/v2/", "401")] {
                    #expect(try await status(path, as: Self.stranger) == denial)
                    #expect(try await status(path, as: Self.stranger, ["--user", "any:"]) == denial)
                    #expect(try await status(path, as: Self.member) == "200")
                    #expect(try await status(path, as: []) == "200")
                }
                let mapped: [String] = ["--connect-to", "::[::ffff:127.0.0.1]:"]
                #expect(try await status("/live/builds", as: Self.member, mapped) == "200")

                let password: String = try await node.command(["image", "token"]).output.filter { !$0.isNewline }
                #expect(try await status("/v2/", as: Self.stranger, ["--user", "any:" + password]) == "200")
                let link: String = try await node.command(["dashboard"]).output.filter { !$0.isNewline }
                let token: String = try #require(link.split(separator: "#token=").last?.removingPercentEncoding)
                #expect(try await status("/live/builds", as: Self.stranger, ["--oauth2-bearer", token]) == "200")

                let query: [String] = ["history", "ls", "--addr", api]
                let refused: Command.Result = try await workspace.run(
                    Self.program(as: Self.stranger, in: workspace) + query)
                #expect(refused.errors.contains("has no access to"), "\(refused)")
                try await workspace.check(Self.program(as: Self.member, in: workspace) + query)

                // The step runs as root, and has a link that leads to the socket if it is followed from outside.
                let script: String =
                    "mkdir -p \(workspace.path); ln -s \(workspace.path)/a.sock \(workspace.path)/a.sock; "
                    + "wget -Y off -O- http://\(http)/livez && ! wget -Y off -O- http://\(http)/live/builds "
                    + "&& ! wget -Y off -O- http://\(http)/v2/"
                try await node.mustBuild(
                    workspace.context("FROM base\nRUN --network=host \(script)\n"), base: BaseImage.make(in: workspace),
                    ["--allow", "network.host"])
            }
        }

        @Test func `the port of a proxy admits only its own account and those that it names`() async throws {
            try await withWorkspace { workspace in
                try await workspace.check(["chmod", "755", workspace.path])
                let node: TestNode = try TestNode("a", in: workspace, keyFile: nil)
                try await node.start()
                let address: String = "tcp://127.0.0.1:\(try DockerRegistry.freePort())"
                let proxy: Command = try workspace.start(
                    [try TestNode.binary(), "connect", "--listen", address, "--allow-uid", "4713", node.address])
                try await eventually("the proxy listens") { proxy.errors.contains("listening on") }
                let query: [String] = ["history", "ls", "--addr", address]
                let refused: Command.Result = try await workspace.run(
                    Self.program(as: Self.stranger, in: workspace) + query)
                #expect(refused.errors.contains("--allow-uid"), "\(refused)")
                for account in [[], ["setpriv", "--reuid", "4713"]] {
                    try await workspace.check(Self.program(as: account, in: workspace) + query)
                }
            }
        }

        @Test(arguments: [":", "mkdir -m 777 a", "mkdir -m 700 a; chown 4711 a"])
        func `a root directory is closed to other accounts`(setUp: String) async throws {
            try await withWorkspace { workspace in
                try await workspace.check(["sh", "-ec", "cd \(workspace.path); chmod 755 .; \(setUp)"])
                let node: TestNode = try TestNode("a", in: workspace, keyFile: nil)
                try await node.start()
                #expect(try await workspace.check(["stat", "-c", "%u %a", node.root]) == "0 700\n")
            }
        }
    }
}
