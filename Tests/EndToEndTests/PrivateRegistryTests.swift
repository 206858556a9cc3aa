internal import Foundation
internal import RegistryFixtures
internal import Testing

extension EndToEnd {
    /// A registry that accepts only the client's `registrytoken`, and steps that run on another node than the
    /// coordinator.
    @Suite struct PrivateRegistry {
        private static let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]

        @Test(arguments: ["peerbuild"] + (buildx == nil ? [] : ["buildx"]))
        func `another node pulls and pushes with the client's token, and its steps get the DNS settings`(
            client: String
        ) async throws {
            let storage = try await DockerRegistry.start()
            defer { storage.stop() }
            let front = try await LoopbackHTTPServer.start { request in
                guard request.header("Authorization") == "Bearer ready" else {
                    let realm = "http://\(request.header("Host") ?? "")/token"
                    return .init(401, headers: [("WWW-Authenticate", "Bearer realm=\"\(realm)\"")])
                }
                return .init(307, headers: [("Location", "http://" + storage.host + request.target)])
            }
            try await withWorkspace { workspace in
                let file = try workspace.write("[dns]\nsearchDomains = [\"corp.test\"]\n", to: "node.toml")
                let cluster = try await TestCluster.start(["a", "b"], in: workspace, more: ["--config", file])
                let maker = try TestNode("maker", in: workspace, keyFile: nil)
                try await maker.start()
                let base = try workspace.context("FROM base\nCOPY one /\nCOPY two /\n", ["one": "1", "two": "2"])
                try await maker.mustBuild(base, base: cluster.base, ["--push", "-t", storage.host + "/base"])
                let coordinator = try cluster["a"]
                try await coordinator.drain([coordinator])

                let environment = ["DOCKER_CONFIG": workspace.path, "BUILDX_CONFIG": workspace.path + "/buildx"]
                var command = [try TestNode.binary(), "build", "--addr", coordinator.address]
                if client == "buildx", let buildx = Self.buildx {
                    let create = [buildx, "create", "--name", "a", "--driver", "remote", coordinator.address]
                    _ = try await workspace.run(create, environment: environment)
                    command = [buildx, "--builder", "a", "build"]
                }
                let context = try workspace.context(
                    "FROM \(front.host)/base\nRUN grep 'search corp.test' /etc/resolv.conf >/found\n")
                command += ["--progress", "plain", "--push", "-t", front.host + "/app", context]
                // The second attempt without a token must not get what the cluster has cached meanwhile.
                for token in ["ready", ""] {
                    try workspace.write(
                        #"{"auths":{"\#(front.host)":{"registrytoken":"\#(token)"}}}"#, to: "config.json")
                    let result = try await workspace.run(command, environment: environment)
                    #expect((result.status == 0) == (token == "ready"), "\(result.errors)")
                    #expect(
                        result.errors.contains("/base:latest: \(front.host) requires authentication") == token.isEmpty)
                }
                #expect(try await cluster["b"].status().counters.verticesExecuted > 0)
            }
            try await front.stop()
        }
    }
}
