internal import Foundation
internal import RegistryFixtures
internal import Testing

extension EndToEnd {
    /// Logs, metrics and traces of builds.
    @Suite struct Monitoring {
        @Test func `a build appears in its coordinator's log and metrics, and in the executor's trace`()
            async throws
        {
            let collector = try await LoopbackHTTPServer.start { _ in .init(200) }
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(
                    ["a", "b"], in: workspace, more: ["--http", "127.0.0.1:0", "--log-format", "json"],
                    environment: [
                        "OTEL_EXPORTER_OTLP_ENDPOINT": "http://" + collector.host, "OTEL_BSP_SCHEDULE_DELAY": "20",
                        "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
                    ])
                let coordinator = try cluster["a"]
                let url: String = try await eventually("the port is served") {
                    coordinator.log.firstMatch(of: /metrics are at (http[^"]+)/).map { String($0.1) }
                }
                func get(_ path: String) async throws -> String {
                    try await workspace.check(["curl", "-s", "--noproxy", "*", "-w", "%{http_code}", url + path])
                }
                _ = try await coordinator.command(["cordon", "a"])
                _ = try await coordinator.build(try workspace.context("FROM base\nRUN exit 3"), base: cluster.base)

                let lines = coordinator.log.split(separator: "\n").compactMap {
                    try? JSONDecoder().decode([String: String].self, from: Data($0.utf8))
                }
                let end = try #require(lines.first { $0["msg"] == "build failed" })
                #expect(lines.contains { $0["msg"] == "build began" && $0["build"] == end["build"] })
                #expect(end["home"] == "a" && end["node"] == "b" && end["step"]?.hasSuffix("RUN exit 3") == true)
                #expect(end["event"] == "build.finished" && end["executed"] == "1" && end["oom_kills"] == "0")
                #expect(try #require(end["cpu_seconds"].flatMap { Double($0) }) > 0)
                let metrics = try await get("/metrics")
                #expect(metrics.contains("\nbuildkit_builds_total{error_code=\"Unknown\",status=\"failure\"} 1\n"))

                let trace = Array(try #require(end["trace_id"]).utf8)
                let id = Data(
                    stride(from: 0, to: trace.count, by: 2).compactMap {
                        UInt8(String(decoding: trace[$0...$0 + 1], as: UTF8.self), radix: 16)
                    })
                // The first span exists only on the executor, and the second only on the client.
                for name in ["wait for a slot", "peerbuild build"] {
                    try await eventually("the collector has the span \(name)") {
                        collector.requests.map { Data($0.body) }.contains {
                            $0.range(of: id) != nil && $0.range(of: Data(name.utf8)) != nil
                        }
                    }
                }

                let ready = try await get("/readyz")
                _ = try await coordinator.command(["drain", "a"])
                #expect(
                    [ready, try await get("/readyz"), try await get("/livez")] == [
                        "ok\n200", "draining\n503", "ok\n200",
                    ])
            }
            try await collector.stop()
        }

        @Test func `beyond loopback, only health probes are served without a valid client certificate`()
            async throws
        {
            try await withWorkspace { workspace in
                let script = """
                    cd \(workspace.path)
                    make() {
                        name=$1; shift
                        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$name \\
                            -keyout $name.key -out $name.pem "$@"
                    }
                    make ca && make stranger && make client -CA ca.pem -CAkey ca.key &&
                        make unmapped -CA ca.pem -CAkey ca.key &&
                        make server -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 \\
                            -addext extendedKeyUsage=serverAuth
                    """
                try await workspace.check(["sh", "-c", script])
                let path = workspace.path
                try await workspace.addNamespace("pbhttp\(getpid())")
                let node = try TestNode(
                    "a", in: workspace, keyFile: nil, namespace: "pbhttp\(getpid())",
                    more: [
                        "--http", "0.0.0.0:7980", "--tlscacert", path + "/ca.pem", "--tlscert", path + "/server.pem",
                        "--tlskey", path + "/server.key", "--role-read", "CN=client", "--default-role", "none",
                    ])
                try await node.start()
                try await eventually("the port is served") { node.log.contains("metrics are at") }
                var statuses: [String] = []
                for (name, page) in [
                    ("", "livez"), ("", "metrics"), ("stranger", "metrics"), ("server", "metrics"),
                    ("unmapped", "metrics"), ("client", "metrics"),
                ] {
                    let certificate =
                        name.isEmpty ? [] : ["--cert", "\(path)/\(name).pem", "--key", "\(path)/\(name).key"]
                    let curl = ["curl", "-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "--cacert"]
                    statuses.append(
                        try await workspace.check(
                            ["nsenter", "--net=/run/netns/pbhttp\(getpid())"] + curl + [path + "/ca.pem"] + certificate
                                + ["https://127.0.0.1:7980/" + page]))
                }
                #expect(statuses == ["200", "403", "403", "403", "403", "200"])
            }
        }
    }
}
