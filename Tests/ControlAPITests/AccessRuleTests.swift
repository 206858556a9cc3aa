import Authorization
import ControlAPI
import GRPCCore
import Protos
import Telemetry
import Testing

@Suite(.timeLimit(.minutes(1)))
struct AccessRuleTests {
    /// The methods, by service, whose handlers keep scopes apart; see "Scopes in the client API" in security.md.
    private static let scoped = [
        "Control": "Solve Session Status ListenBuildHistory UpdateBuildHistory DiskUsage",
        "LLBBridge": """
        Ping Inputs ResolveImageConfig ResolveSourceMeta Solve Evaluate ReadFile ReadDir StatFile NewContainer \
        ReleaseContainer ExecProcess ReadFileContainer ReadDirContainer StatFileContainer Warn Return
        """,
        "Content": "Info List Read", "Builds": "Watch Attach Why Repeats Diff Waste HandOver Cancel",
        "Cluster": "Status Explain DiskUsage IssueToken WhoAmI", "Images": "List Inspect Remove Push",
    ]
    /// The methods that neither return nor change anything of a build.
    private static let unscoped = [
        "Control": "Info ListWorkers", "Content": "Status ListStatuses Write Abort", "TraceService": "Export",
        "Health": "Check List Watch", "Cluster": "Diagnose", "Administration": "ClientAddresses",
    ]

    @Test func `every method and path below the admin role has a decision about scopes`() async throws {
        try await Harness.run { harness in
            _ = try await harness.control.listWorkers(.init())
            let undecided = harness.server.methods.filter { method in
                let parts = method.split(whereSeparator: "./".contains).suffix(2).map(String.init)
                let decided = [Self.scoped, Self.unscoped].compactMap { $0[parts[0]] }.joined(separator: " ")
                return AccessRules.role(forMethod: method) != .admin
                    && !decided.split(separator: " ").contains(parts[1][...])
            }
            #expect(undecided == [])
        }
        let scoped: Set = [
            "/metrics", "/live/events", "/live/builds", "/live/build", "/live/why", "/live/explain", "/live/log",
            "/live/images", "/live/details", "/live/diff", "/live/waste", "/live/repeats", "/live/project",
            "/live/usage", "/live/search",
        ]
        let unscoped: Set = ["/api/v1/load"]
        #expect(AccessRules.dashboardPaths.union(AccessRules.metricsPaths) == scoped.union(unscoped))
    }

    @Test func `the health service knows the other services`() async throws {
        try await Harness.run { harness in
            let known = try await Grpc_Health_V1_Health.Client(wrapping: harness.client).list(.init()).statuses.keys
            #expect(
                ["", "moby.buildkit.v1.Control", "peerbuild.v1.Builds", "peerbuild.v1.Images"].allSatisfy(
                    known.contains))
        }
    }

    @Test func `every registered method has an access rule`() async throws {
        try await Harness.run { harness in
            _ = try await harness.control.listWorkers(.init())
            // The trace service is registered only with a collector.
            let methods = harness.server.methods + [SpanQueue.grpcService + "/" + SpanQueue.grpcMethod]
            #expect(methods.contains("peerbuild.v1.Cluster/Keys"))
            #expect(methods.filter { AccessRules.role(forMethod: $0) == nil } == [])
        }
    }
}
