import Authorization
import ClusterModel
import Exporters
import Interfaces
import LLB
import SwiftProtobuf
import Synchronization
import Testing

@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures
@testable import RemoteCache

/// Whatever a client runs is listed, limited and can be stopped, and its options are checked.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct BuildVisibilityTests {
    private static func begin(
        _ name: String, in path: String = "shop", _ cluster: TestCluster,
        change: (inout BuildRequest) -> Void = { _ in }
    ) async throws -> any BuildHandle {
        var request = BuildRequest(reference: name, session: cluster.session(name))
        request.identity.scope = try #require(CacheScope(path))
        change(&request)
        return try await cluster.nodes[0].builds.beginBuild(request)
    }

    private static func step(_ script: String, change: (inout Pb_Op) -> Void = { _ in }) throws -> Pb_Definition {
        var graph = TestGraph()
        let root = graph.directory()
        let step = graph.run(script, on: root, change: change)
        return try graph.definition(for: step)
    }

    private static func set(_ text: String, in node: inout NodeConfiguration, _ change: (inout ScopePolicy) -> Void) {
        if let pattern = ScopePattern(text) { change(&node.scopes.tables[pattern, default: ScopePolicy()]) }
    }

    @Test(arguments: ["shop", ""]) func `no code gets an option without a rule from a scope`(path: String) async throws
    {
        try await TestCluster.with(1) { cluster in
            let handle = try await Self.begin("marked", in: path, cluster) {
                $0.attributes = ["marker": "", "target": "a"]
                $0.exporters = [ExporterRequest(type: "image", attributes: ["marker": "", "name": "a"])]
                $0.cacheExports = [CacheOption(type: "inline", attributes: ["marker": "", "mode": "min"])]
                $0.cacheImports = [CacheOption(type: "local", attributes: ["marker": "", "src": "a"])]
            }
            let build = try #require(handle as? Build)
            var graph = TestGraph()
            let attributes = ["marker": "", "http.filename": "a"]
            let source = graph.add(
                .with { ($0.source.identifier, $0.source.attrs) = ("http://127.0.0.1:1/a", attributes) })
            let loaded = try await build.load(try graph.definition(for: source))
            let request = build.request
            for kept in [
                request.attributes, request.exporters[0].attributes, request.cacheExports[0].attributes,
                request.cacheImports[0].attributes,
                build.graphs[loaded.id]?.vertices.first?.operation.source.attrs ?? [:],
            ] {
                #expect(kept.count == (path.isEmpty ? 2 : 1) && (kept["marker"] != nil) == path.isEmpty)
            }
            await build.abandon(reason: "the test is over")
        }
    }

    @Test func `the calls of an ended build do not reach a later build with its reference`() async throws {
        try await TestCluster.with(1) { cluster in
            let ended = try await Self.begin("same", in: "guests/guest-1", cluster)
            let loaded = try await ended.load(try Self.step("echo marker > /marker"))
            await ended.abandon(reason: "ended by its client")
            let later = try await Self.begin("same", cluster)
            await #expect(throws: CancellationError.self) {
                _ = try await ended.readFile(loaded, path: "/marker", range: nil)
            }
            await later.abandon(reason: "the test is over")
        }
    }

    @Test func `a probe is listed once it has a step or a container, which cannot sleep past the timeout`() async throws
    {
        try await TestCluster.with(1, change: { Self.set("shop", in: &$0) { $0.stepTimeout = .seconds(1) } }) {
            cluster in
            let node = cluster.nodes[0]
            var probes: [any BuildHandle] = []
            for name in ["container", "step"] {
                probes.append(try await Self.begin(name, cluster) { $0.listing = BuildListing(isListed: false) })
            }
            let files = try await probes[0].load(try TestGraph.chain([]))
            try await probes[0].evaluate(files)
            #expect(await node.builds().isEmpty && node.builds.timelines.isEmpty)

            let container = try await probes[0].newContainer(
                ContainerRequest(mounts: [.init(.with { $0.dest = "/" }, tree: .reference(files))]))
            #expect(await node.builds().map(\.ref) == ["container"])
            _ = try await probes[1].load(try Self.step("true"))
            #expect(await node.builds().count == 2 && node.builds.timelines.count == 2)

            let process = try await container.start(
                ProcessRequest(meta: .with { ($0.args, $0.env) = (["/bin/sh", "-c", "sleep 30"], ["PATH=/bin"]) }))
            #expect("\(await process.end())".contains("timeout of 1 s"))
            for probe in probes { await probe.abandon(reason: "the test is over") }
        }
    }

    @Test func `the coordinator and the executor both check a step's options, and a revoked orphan ends`() async throws
    {
        func change(_ node: inout NodeConfiguration) {
            guard node.name == "n0" else { return }
            node.worker.slots = 0
            Self.set("granted", in: &node) { $0.entitlements = [.hostResources] }
        }
        try await TestCluster.with(2, change: change) { cluster in
            let leaving = try Self.step("true") { $0.exec.meta.cgroupParent = "/peerbuild-test-marker" }
            let audited = Mutex(0)
            let denied = try await Self.begin("denied", cluster) { $0.auditDenial = { audited.withLock { $0 += 1 } } }
            var error = await #expect(throws: BuildError.self) { try await denied.load(leaving) }
            #expect(error?.isDenial == true && error?.message.contains("cgroupParent") == true)
            #expect(audited.withLock(\.self) == 1)

            let granted = try await Self.begin("granted", in: "granted", cluster)
            error = await #expect(throws: BuildError.self) { try await granted.evaluate(granted.load(leaving)) }
            #expect(error?.message.contains("may not use the entitlement resources.host") == true)

            let (orphaned, screen) = (try await Self.begin("orphaned", cluster) { $0.identity.client = "ci" }, Screen())
            let executor = cluster.nodes[1]
            try await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask { await screen.read(orphaned.events()) }
                group.addTask { try? await orphaned.evaluate(orphaned.load(Self.step("echo begun; sleep 1000"))) }
                try await TestCluster.wait("the step runs") { screen.log.contains("begun") }
                await orphaned.handOver()
            }
            try await TestCluster.wait("it is kept") { !cluster.logs[1].lines(with: "keeps running").isEmpty }
            _ = try await cluster.nodes[0].setRevoked("c*", true)
            try await TestCluster.wait("it has ended") { executor.slots.current.running == 0 }
        }
    }

    @Test func `every attribute that an exporter or a cache supports has a rule`() {
        for name in ExporterRegistry.all.flatMap(\.attributes) {
            #expect(OptionRules.rule(of: name, .exporter) != nil, "\(name)")
        }
        for name in CacheTarget.common.union(CacheTarget.known.values.joined()) {
            #expect(OptionRules.rule(of: name, .cache) != nil, "\(name)")
        }
    }
}
