internal import Foundation
internal import RegistryFixtures
internal import Synchronization
internal import Testing

/// The everyday CI job: a builder without the project's results, `--cache-from`, and one change.
///
/// With `PEERBUILD_TEST_BUILDKITD` set to the address of a running buildkitd, caches also go to it and come from it; that
/// needs an S3 server with the bucket `cache`, at `PEERBUILD_TEST_S3`. The expected steps are those that BuildKit v0.33 runs.
extension EndToEnd {
    @Suite struct RemoteCache {
        /// The steps that run after one file or argument has changed; `mode=min` has no results of the earlier stages.
        private static let changes: [(name: String, max: Set<String>, min: Set<String>)] = [
            ("nothing", [], []),
            ("lock", ["restore", "compile", "link", "finish"], ["restore", "compile", "assets", "link", "finish"]),
            ("code", ["compile", "link", "finish"], ["restore", "compile", "assets", "link", "finish"]),
            ("comment", ["compile"], ["restore", "compile"]),
            ("image", ["assets", "finish"], ["assets", "finish"]),
            ("runtime", ["runtime", "link", "finish"], ["restore", "compile", "assets", "runtime", "link", "finish"]),
            ("config", ["finish"], ["finish"]),
        ]

        /// A project that no builder knows; each step prints its name.
        private static func project(_ id: String, changing change: String, in workspace: Workspace) throws -> String {
            let version = { (name: String) in "\(name)-\(id)-\(name == change ? 2 : 1)" }
            return try workspace.context(
                """
                FROM base AS dependencies
                COPY lock /
                RUN echo ran:restore; cp /lock /restored
                FROM dependencies AS build
                COPY code comment /
                RUN echo ran:compile; cat /restored /code >/program
                FROM base AS assets
                COPY image /
                RUN echo ran:assets; cp /image /assets
                FROM base
                RUN echo ran:runtime; echo \(version("runtime")) >/runtime
                COPY --from=build /program /
                RUN echo ran:link; cat /runtime /program >/linked
                COPY --from=assets /assets /
                COPY config /
                RUN echo ran:finish; cat /linked /assets /config >/result
                """,
                Dictionary(
                    uniqueKeysWithValues: ["lock", "code", "comment", "image", "config"].map {
                        ($0, version($0) + "\n")
                    }))
        }

        private static func objectStore() async throws -> LoopbackHTTPServer {
            let objects = Mutex<[String: [UInt8]]>([:])
            return try await LoopbackHTTPServer.start { request in
                objects.withLock { objects in
                    if request.method == "PUT" { objects[request.target] = request.body }
                    guard let object = objects[request.target] else { return .init(404) }
                    let headers = [("Last-Modified", "Sun, 06 Nov 2089 08:49:37 GMT")]
                    return .init(200, headers: headers, body: request.method == "PUT" ? [] : object)
                }
            }
        }

        private struct Backends {
            let directory: String
            let registry: String
            let s3: String
            let github: String

            func flags(_ backend: String, mode: String, _ id: String) -> (export: [String], import: [String]) {
                let reference = "\(registry)/cache:\(id)"
                let option: String
                switch backend {
                case "inline":
                    return (["--cache-to", "type=inline", "--push", "-t", reference], ["--cache-from", reference])
                case "local":
                    let common = "type=local,tag=\(id)"
                    return (
                        ["--cache-to", "\(common),mode=\(mode),dest=\(directory)"],
                        ["--cache-from", "\(common),src=\(directory)"]
                    )
                case "s3":
                    option =
                        "bucket=cache,region=r,endpoint_url=\(s3),use_path_style=true,name=\(id),access_key_id=i,secret_access_key=s"
                case "gha": option = "url_v2=http://\(github)/,version=2,token=\(GitHubCacheServer.token),scope=\(id)"
                default: option = "ref=" + reference
                }
                return (
                    ["--cache-to", "type=\(backend),mode=\(mode),\(option)"],
                    ["--cache-from", "type=\(backend),\(option)"]
                )
            }
        }

        @Test func `an inline cache has an imported step that lies below a result of the cluster`() async throws {
            let registry = try await DockerRegistry.start()
            defer { registry.stop() }
            try await withWorkspace { workspace in
                let (cluster, base) = (
                    try await TestCluster.start(["a", "b"], in: workspace), try await BaseImage.make(in: workspace)
                )
                func build(_ steps: [String], at node: String, _ flags: [String] = []) async throws -> String {
                    let context = try workspace.context(
                        "FROM base\n" + steps.map { "RUN cat /proc/sys/kernel/random/uuid >/\($0)\n" }.joined())
                    try await cluster[node].mustBuild(context, base: base, ["--output", context + ".out"] + flags)
                    return try workspace.text(of: context + ".out/first")
                }
                func run(_ arguments: String...) async throws {
                    try #require(try await cluster["b"].command(arguments).status == 0)
                }
                let (cache, image) = ("type=registry,ref=\(registry.host)/cache", "\(registry.host)/image")
                try await run("cordon", "b")
                let first = try await build(["first"], at: "a")
                try await run("uncordon", "b")
                try await run("cordon", "a")
                _ = try await build(["first", "second"], at: "b", ["--cache-to", cache])
                try await run("prune", "--all", "--node", "a")
                let inlining = ["--cache-from", cache, "--cache-to", "type=inline", "--push", "-t", image]
                _ = try await build(["first", "second", "third"], at: "b", inlining)
                try await run("prune", "--all")
                #expect(try await build(["first", "other"], at: "b", ["--cache-from", image]) == first)
            }
        }

        @Test(arguments: ["registry", "local", "inline", "s3", "gha"])
        func `only the steps after a change run again`(backend: String) async throws {
            let environment = ProcessInfo.processInfo.environment
            let registry = try await DockerRegistry.start()
            defer { registry.stop() }
            let service = GitHubCacheServer()
            let servers = (
                s3: try await Self.objectStore(), github: try await LoopbackHTTPServer.start { service.answer($0) }
            )
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b", "c"], in: workspace)
                // All steps run on other nodes than the coordinator, which reads the cache.
                try await cluster.nodes[0].drain([cluster.nodes[0]])
                let single = try TestNode("single", in: workspace, keyFile: nil)
                try await single.start()
                var pairs = [(single.address, cluster.nodes[0].address)]
                if let buildkitd = environment["PEERBUILD_TEST_BUILDKITD"] {
                    pairs = [(buildkitd, cluster.nodes[0].address), (cluster.nodes[0].address, buildkitd)]
                }
                let backends = Backends(
                    directory: workspace.path + "/cache", registry: registry.host,
                    s3: environment["PEERBUILD_TEST_S3"] ?? "http://" + servers.s3.host, github: servers.github.host)
                func build(_ context: String, at address: String, _ flags: [String]) async throws -> [String] {
                    let result = try await workspace.run(
                        [try TestNode.binary(), "build", "-H", address, "--progress", "plain"]
                            + ["--build-context", cluster.base.argument, context] + flags)
                    try #require(result.status == 0, "\(result.errors)")
                    return result.errors.matches(of: /[0-9] ran:([a-z]+)\n/).map { String($0.1) }.sorted()
                }
                for (exporter, importer) in pairs {
                    for mode in backend == "inline" ? ["min"] : ["max", "min"] {
                        for change in Self.changes {
                            let id = UUID().uuidString.lowercased()
                            let flags = backends.flags(backend, mode: mode, id)
                            _ = try await build(
                                try Self.project(id, changing: "", in: workspace), at: exporter, flags.export)
                            let changed = try Self.project(id, changing: change.name, in: workspace)
                            let ran = try await build(
                                changed, at: importer, flags.import + ["-o", changed + "-output"])
                            let place = Comment(rawValue: "\(change.name), mode=\(mode), from \(exporter)")
                            #expect(ran == (mode == "max" ? change.max : change.min).sorted(), place)
                            let expected = ["runtime", "lock", "code", "image", "config"].map {
                                "\($0)-\(id)-\($0 == change.name ? 2 : 1)\n"
                            }
                            #expect(try workspace.text(of: changed + "-output/result") == expected.joined(), place)
                            try FileManager.default.removeItem(atPath: changed + "-output")
                        }
                    }
                }
            }
            for server in [servers.s3, servers.github] { try await server.stop() }
        }

        @Test(arguments: ["min", "max"])
        func `an imported result that was read is found again without the remote cache`(mode: String) async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let single = try TestNode("single", in: workspace, keyFile: nil)
                try await single.start()
                let (context, cache) = (try Self.project("one", changing: "", in: workspace), workspace.path + "/cache")
                try await single.mustBuild(
                    context, base: cluster.base, ["--cache-to", "type=local,mode=\(mode),dest=\(cache)"])
                let node = cluster.nodes[0]
                try await node.mustBuild(
                    context, base: cluster.base,
                    ["--cache-from", "type=local,src=" + cache, "-o", workspace.path + "/read"])
                for node in cluster.nodes { try await node.mustBuild(context, base: cluster.base) }
                #expect(try await cluster.executions() == 0)

                // A step of which the cluster has only the key runs when its result is needed.
                let changed = try Self.project("one", changing: "image", in: workspace)
                try await cluster.nodes[1].mustBuild(changed, base: cluster.base, ["-o", workspace.path + "/out"])
                let result = try workspace.text(of: workspace.path + "/out/result")
                #expect(result == "runtime-one-1\nlock-one-1\ncode-one-1\nimage-one-2\nconfig-one-1\n")
            }
        }

        @Test func `two local exports each get their own manifest, and reset deletes unused blobs`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let blobs = { (mode: String) in
                    try FileManager.default.contentsOfDirectory(atPath: "\(workspace.path)/\(mode)/blobs/sha256")
                }
                let flags = [("max", "false"), ("min", "true")].flatMap {
                    ["--cache-to", "type=local,mode=\($0),reset=\($1),dest=\(workspace.path)/\($0)"]
                }
                var counts: [[Int]] = []
                for id in ["one", "two"] {
                    try await cluster.nodes[0].mustBuild(
                        try Self.project(id, changing: "", in: workspace), base: cluster.base, flags)
                    counts.append(try ["max", "min"].map { try blobs($0).count })
                }
                #expect(counts[1][0] > counts[0][0])
                #expect(counts[1][1] == counts[0][1])
                for mode in ["max", "min"] {
                    let index = try workspace.text(of: "\(workspace.path)/\(mode)/index.json")
                    let manifests = index.matches(of: /sha256:([0-9a-f]{64})/).map { String($0.1) }
                    #expect(manifests.count == 1)
                    #expect(try Set(blobs(mode)).isSuperset(of: manifests))
                }
            }
        }
    }
}
