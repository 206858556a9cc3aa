internal import Foundation
internal import RegistryFixtures
internal import Testing

extension EndToEnd {
    /// What operators see of builds: docs/monitoring.md.
    @Suite struct Monitoring {
        @Test func `a build shows in the log and metrics of its home, and in the trace of the node that runs it`()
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
                let home = try cluster["a"]
                let url = try #require(home.log.firstMatch(of: /metrics are at (http[^"]+)/)?.1)
                func get(_ path: String) async throws -> String {
                    try await workspace.check(["curl", "-s", "--noproxy", "*", "-w", "%{http_code}", url + path])
                }
                _ = try await home.command(["cordon", "a"])
                _ = try await home.build(try workspace.context("FROM base\nRUN exit 3"), base: cluster.base)

                let lines = home.log.split(separator: "\n").compactMap {
                    try? JSONDecoder().decode([String: String].self, from: Data($0.utf8))
                }
                let end = try #require(lines.first { $0["msg"] == "build failed" })
                #expect(lines.contains { $0["msg"] == "build began" && $0["build"] == end["build"] })
                #expect([end["home"], end["node"], end["step"]] == ["a", "b", "[2/2] RUN exit 3"])
                let metrics = try await get("/metrics")
                #expect(metrics.contains("\nbuildkit_builds_total{error_code=\"Unknown\",status=\"failure\"} 1\n"))

                let trace = Array(try #require(end["trace_id"]).utf8)
                let id = Data(
                    stride(from: 0, to: trace.count, by: 2).compactMap {
                        UInt8(String(decoding: trace[$0...$0 + 1], as: UTF8.self), radix: 16)
                    })
                // Only the executor has a span of that name, and only the client has the other.
                for name in ["wait for a slot", "peerbuild build"] {
                    try await eventually("the collector has the span \(name)") {
                        collector.requests.map { Data($0.body) }.contains {
                            $0.range(of: id) != nil && $0.range(of: Data(name.utf8)) != nil
                        }
                    }
                }

                let ready = try await get("/readyz")
                _ = try await home.command(["drain", "a"])
                #expect(
                    [ready, try await get("/readyz"), try await get("/livez")] == [
                        "ok\n200", "draining\n503", "ok\n200",
                    ])
            }
            try await collector.stop()
        }
    }
}
