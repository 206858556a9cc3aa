internal import Foundation
internal import RegistryFixtures
internal import Testing

extension EndToEnd {
    /// Nodes and clients have different proxies, which answer in place of the token server and so show who has asked.
    @Suite struct RegistryPassword {
        private static let buildx: String? = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]

        private static func hasPassword(_ request: LoopbackHTTPServer.Request) -> Bool {
            request.header("Authorization") != nil || String(decoding: request.body, as: UTF8.self).contains("password")
        }

        private static func token(for request: LoopbackHTTPServer.Request) -> LoopbackHTTPServer.Response {
            let text: String = hasPassword(request) ? "member" : "anonymous"
            return .init(200, body: Array(#"{"token":"\#(text)","access_token":"\#(text)"}"#.utf8))
        }

        @Test(arguments: ["peerbuild"] + (buildx == nil ? [] : ["buildx"]))
        func `nodes get a password only if the client cannot reach the token server`(client: String) async throws {
            let storage: DockerRegistry = try await DockerRegistry.start()
            defer { storage.stop() }
            let front: LoopbackHTTPServer = try await LoopbackHTTPServer.start { request in
                let isPublic: Bool = request.target.hasPrefix("/v2/public/")
                guard let header = request.header("Authorization"), isPublic || header == "Bearer member" else {
                    return .init(401, headers: [("WWW-Authenticate", #"Bearer realm="http://auth.test/token""#)])
                }
                return .init(307, headers: [("Location", "http://" + storage.host + request.target)])
            }
            let ofNodes: LoopbackHTTPServer = try await LoopbackHTTPServer.start(Self.token)
            let ofClient: LoopbackHTTPServer = try await LoopbackHTTPServer.start(Self.token)
            let refusing: LoopbackHTTPServer = try await LoopbackHTTPServer.start { _ in .init(403) }
            func proxy(_ host: String) -> [String: String] {
                ["http_proxy": "http://" + host, "HTTP_PROXY": "http://" + host, "no_proxy": "", "NO_PROXY": ""]
            }
            try await withWorkspace { workspace in
                let cluster: TestCluster = try await TestCluster.start(
                    ["a", "b"], in: workspace, environment: proxy(ofNodes.host))
                let coordinator: TestNode = try cluster["a"]
                try await coordinator.drain([coordinator])
                let files: [String: String] = [
                    "DOCKER_CONFIG": workspace.path, "BUILDX_CONFIG": workspace.path + "/buildx",
                ]
                var command: [String] = [try TestNode.binary(), "build", "--addr", coordinator.address]
                if client == "buildx", let buildx = Self.buildx {
                    let create: [String] = [buildx, "create", "--name", "a", "--driver", "remote", coordinator.address]
                    _ = try await workspace.run(create, environment: files)
                    command = [buildx, "--builder", "a", "build"]
                }
                func run(_ arguments: [String], through host: String) async throws -> Command.Result {
                    try await workspace.run(arguments, environment: files.merging(proxy(host)) { $1 })
                }
                func build(from base: String, _ more: [String], through host: String) async throws -> Command.Result {
                    let context: String = try workspace.context("FROM \(base)\nCOPY Dockerfile /\n")
                    return try await run(command + ["--provenance=false"] + more + [context], through: host)
                }
                let (app, cache) = (front.host + "/app", "type=registry,ref=\(front.host)/cache")
                try workspace.write(
                    #"{"auths":{"\#(front.host)":{"username":"ann","password":"marker"}}}"#, to: "config.json")

                let names: [String] = ["-t", app, "-t", front.host + "/public", "-t", "peerbuild.internal/saved:1"]
                let pushed: Command.Result = try await build(
                    from: "scratch", ["--push", "--cache-to", cache] + names, through: ofClient.host)
                try #require(pushed.status == 0, "\(pushed)")
                let pulled: Command.Result = try await build(
                    from: app, ["--cache-from", cache], through: ofClient.host)
                #expect(pulled.status == 0, "\(pulled)")
                let promote: [String] = ["image", "push", "--addr", coordinator.address, "saved:1", app + ":2"]
                let promoted: Command.Result = try await run([try TestNode.binary()] + promote, through: ofClient.host)
                #expect(promoted.status == 0, "\(promoted)")
                let refused: Command.Result = try await build(from: app, [], through: refusing.host)
                #expect(refused.errors.contains("denied access"), "\(refused)")
                #expect(!ofNodes.requests.contains(where: Self.hasPassword))

                let nowhere: String = "127.0.0.1:\(try DockerRegistry.freePort())"
                let relayed: Command.Result = try await build(from: app, [], through: nowhere)
                #expect(relayed.status == 0, "\(relayed)")
                #expect(ofNodes.requests.contains(where: Self.hasPassword))

                // Without a login the node fetches the token, and so knows that the image is public.
                try workspace.write("{}", to: "config.json")
                let requests: Int = ofClient.requests.count
                let anonymous: Command.Result = try await build(
                    from: front.host + "/public", [], through: ofClient.host)
                #expect(anonymous.status == 0, "\(anonymous)")
                #expect(ofClient.requests.count == requests)
            }
            for server in [front, ofNodes, ofClient, refusing] { try await server.stop() }
        }
    }
}
