import Admission
import Authorization
import CacheMap
import CacheRecords
import Cluster
import ClusterCache
import ClusterModel
import Coordinator
import Foundation
import HTTPServing
import Interfaces
import LLB
import Login
import SourcePolicies
import SwiftProtobuf
import Synchronization
import Testing
import Worker

@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// The limits, confinement, pruning and usage of cache scopes on real nodes.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct ScopeLimitNodeTests {
    private static func begin(
        _ name: String, in path: String, _ cluster: TestCluster, entitlements: Set<Entitlement> = []
    ) async throws -> any BuildHandle {
        var request = BuildRequest(reference: name, session: cluster.session("s"))
        request.identity.scope = try #require(CacheScope(path))
        request.identity.entitlements = entitlements
        return try await cluster.nodes[0].builds.beginBuild(request)
    }

    /// Builds one step with n0 as the coordinator, and returns the name of the node that ran it.
    @discardableResult
    private static func build(
        _ name: String, in path: String, _ cluster: TestCluster, script: String? = nil, device: String? = nil
    ) async throws -> String? {
        let handle = try await begin(name, in: path, cluster)
        var graph = TestGraph()
        let directory = graph.directory()
        let step = graph.run(script ?? "echo \(name) > /o", on: directory, device: device)
        let reference = try await handle.load(try graph.definition(for: step))
        _ = try await handle.run(exporting: BuildResult(references: .single(reference)))
        return await cluster.nodes[0].report(ofBuild: name)?.vertices.first { $0.outcome == .executed }?.node
    }

    private static func set(_ text: String, in node: inout NodeConfiguration, _ change: (inout ScopePolicy) -> Void) {
        if let pattern = ScopePattern(text) { change(&node.scopes.tables[pattern, default: ScopePolicy()]) }
    }

    private static func entries(_ request: UsageRequest, at node: Node) async throws -> [CacheUsage] {
        let found = Mutex<[CacheUsage]>([])
        try await node.usage(request, at: []) { _, event in
            if case .record(let usage) = event { found.withLock { $0.append(usage) } }
        }
        return found.withLock(\.self)
    }

    @Test func `a confined scope runs programs only on its nodes, and without entitlements`() async throws {
        func change(_ node: inout NodeConfiguration) {
            if node.name == "n1" { node.worker.labels = ["pool": "untrusted"] }
            node.worker.entitlements = [.networkHost]
            Self.set("shop/pr-*", in: &node) {
                $0.constraints = ["pool=untrusted"].compactMap(LabelConstraint.init(flag:))
            }
        }
        try await TestCluster.with(2, change: change) { cluster in
            #expect(try await Self.build("a", in: "shop/pr-7/narrowed", cluster) == "n1")
            let handle = try await Self.begin("b", in: "shop/pr-7", cluster)
            var error = await #expect(throws: BuildError.self) {
                _ = try await handle.newContainer(ContainerRequest(mounts: []))
            }
            #expect(error?.message.contains("confined to nodes with pool=untrusted") == true)
            error = await #expect(throws: BuildError.self) {
                _ = try await Self.begin("c", in: "shop", cluster, entitlements: [.networkHost])
            }
            #expect(error?.message.contains("may not use the entitlement network.host") == true)
            error = await #expect(throws: BuildError.self) {
                try await Self.build("d", in: "shop", cluster, device: "example.com/device=one")
            }
            #expect(error?.message.contains("may not use the entitlement device") == true)
        }
    }

    @Test func `one setting confines pull requests to their nodes, and keeps their parent off them`() async throws {
        func change(_ node: inout NodeConfiguration) {
            node.scopes.untrustedNodes = LabelConstraint(flag: "pool=untrusted")
            Self.set("shop/dev", in: &node) { $0.egress.allow = [] }
            if node.name == "n0" { node.worker.slots = 0 }
            if node.name == "n1" { node.worker.labels = ["pool": "untrusted"] }
        }
        try await TestCluster.with(3, change: change) { cluster in
            // The same inputs draw each step to the node of the one before.
            for (name, path, node) in [("a", "shop/main/pr-7", "n1"), ("b", "shop/main", "n2"), ("c", "", "n2")] {
                #expect(try await Self.build(name, in: path, cluster) == node)
            }
            var graph = TestGraph()
            let directory = graph.directory()
            let step = graph.run("true", on: directory) { $0.constraints.filter = ["labels.pool==untrusted"] }
            let (main, definition) = (
                try await Self.begin("d", in: "shop/main", cluster), try graph.definition(for: step)
            )
            await #expect(throws: BuildError.self) { try await main.evaluate(try await main.load(definition)) }
            let pull = try await Self.begin("e", in: "shop/dev/run-5", cluster)
            var error = await #expect(throws: BuildError.self) {
                _ = try await pull.newContainer(ContainerRequest(mounts: []))
            }
            #expect(error?.message.contains("confined to nodes with pool=untrusted") == true)
            // Docker's own frontend is exempt, and gets as far as its pull.
            let cases: [(String, String?, String)] = [
                ("docker/dockerfile:1.7", "docker.io/docker/dockerfile", "egress-allow"),
                ("docker/dockerfile:1.7", nil, "confined"),
                ("docker/dockerfile:1.7", "docker.io/other/dockerfile", "confined"),
                ("other/dockerfile:1.7", "docker.io/other/dockerfile", "confined"),
            ]
            for (image, configRepository, expected) in cases {
                var builder = DefinitionBuilder()
                let root = builder.add(.source(.with { $0.identifier = "docker-image://docker.io/" + image }))
                let tree = try await pull.load(try builder.definition(of: root))
                var frontend = ContainerRequest(mounts: [.init(.with { $0.dest = "/" }, tree: .reference(tree))])
                frontend.isFrontend = true
                frontend.configRepository = configRepository
                let failure = await #expect(throws: (any Error).self) { _ = try await pull.newContainer(frontend) }
                #expect("\(String(describing: failure))".contains(expected))
            }
            error = await #expect(throws: BuildError.self) {
                _ = try await cluster.nodes[1].builds.beginBuild(BuildRequest(reference: "f"))
            }
            #expect(error?.message.contains("reserved for untrusted builds") == true)
            let trusted = cluster.nodes.map { cluster.nodes[0].cluster.mayGetCredentials($0.selfID) }
            #expect(trusted == [true, false, true])
        }
    }

    /// Each of the builds would match for minutes, and there are more of them than threads in Swift's pool.
    @Test(arguments: [true, false])
    func `slow patterns of untrusted builds delay no team, and stop with their build`(isPolicy: Bool) async throws {
        try await TestCluster.with(1) { cluster in
            let name = String(repeating: "a", count: 240)
            for number in 0..<500 { try Data().write(to: URL(fileURLWithPath: "\(cluster.context)/\(name)\(number)")) }
            var graph = TestGraph()
            var last = graph.directory()
            var policy = SourcePolicy()
            if isPolicy {
                last = graph.add(.with { $0.source.identifier = "local://" + String(repeating: name, count: 200) })
                policy.rules = (0..<150).map { .init(.deny, "(a?){500}a{500}[bc]\($0)", match: .regex) }
            } else {
                let copy = Pb_FileActionCopy.with { copy in
                    (copy.src, copy.dest) = ("/", "/")
                    copy.excludePatterns = (0..<20_000).map { "*\(name.prefix(120))b\($0)" }
                }
                last = graph.add(
                    .with { [last] in
                        $0.inputs = [last]
                        $0.file.actions = [.with { ($0.input, $0.secondaryInput, $0.copy) = (-1, 0, copy) }]
                    })
            }
            let (definition, policies) = (try graph.definition(for: last), [policy])
            try await withThrowingTaskGroup(of: Void.self) { group in
                var guests: [any BuildHandle] = []
                for number in 0...ProcessInfo.processInfo.activeProcessorCount {
                    let guest = try await Self.begin("g\(number)", in: "shop/guests/guest-\(number)", cluster)
                    guests.append(guest)
                    group.addTask {
                        _ = try? await guest.untilStopped {
                            try await guest.evaluate(try await guest.load(definition, policies: policies))
                        }
                    }
                }
                for number in 0..<3 { try await Self.build("b\(number)", in: "bank", cluster) }
                for guest in guests { await guest.abandon(reason: "the test is over") }
                try await group.waitForAll()
            }
            // It needs the thread of the guests.
            try await Self.build("later", in: "shop/guests/guest-x", cluster)
        }
    }

    @Test func `the expansion of a Dockerfile is charged to its scope's memory`() async throws {
        try await TestCluster.with(1) { cluster in
            let long = "ENV a=0123456789abcdef\n" + String(repeating: "ENV a=$a$a\n", count: 12)
            let text = "FROM scratch\n" + long + String(repeating: "RUN true\n", count: 40)
            try Data(text.utf8).write(to: URL(fileURLWithPath: cluster.context + "/Dockerfile"))
            let pull = try await Self.begin("a", in: "shop/main/pr-7", cluster)
            // Leaves 4 MiB of the share.
            let scope = try #require(CacheScope("shop/main/pr-7"))
            let held = cluster.nodes[0].builds.shares.share(of: .requestBytes, for: scope).charge()
            while (try? held.add(1 << 20)) != nil {}
            try held.add(-4 << 20)
            let error = await #expect(throws: BuildError.self) {
                try await pull.runFrontend("dockerfile.v0", attributes: [:], inputs: [:])
            }
            #expect(error?.message.contains("cannot convert the Dockerfile: untrusted scope shop/main/pr-7") == true)
            held.end()
            _ = try await pull.runFrontend("dockerfile.v0", attributes: [:], inputs: [:])
        }
    }

    @Test func `an untrusted program does not run in the network of its node`() async throws {
        try await TestCluster.with(1, change: { $0.worker.networkMode = .host }) { cluster in
            #expect(try await Self.build("a", in: "shop/main", cluster) == "n0")
            let error = await #expect(throws: BuildError.self) { try await Self.build("b", in: "shop/run-5", cluster) }
            #expect(error?.message.contains("n0: shares its network or processes with steps") == true)
            // Frontend images and gateway containers run at the coordinator, without a placement.
            let handle = try await Self.begin("c", in: "shop/run-5", cluster)
            let refusal = await #expect(throws: (any Error).self) {
                let container = try await handle.newContainer(
                    ContainerRequest(mounts: [.init(.with { $0.dest = "/" }, tree: .none)]))
                _ = try await container.start(ProcessRequest(meta: .with { $0.args = ["/absent"] }, descriptors: []))
            }
            #expect("\(refusal as Any)".contains("needs an isolated step"))
            await handle.abandon(reason: "test")
        }
    }

    @Test func `a build ends at the timeout of its scope, whatever its client says`() async throws {
        try await TestCluster.with(1, change: { Self.set("shop", in: &$0) { $0.buildTimeout = .seconds(1) } }) {
            cluster in
            var request = BuildRequest(reference: "a", session: cluster.session("s"))
            request.identity.scope = try #require(CacheScope("shop/pr-7"))
            request.attributes["timeout"] = "1h"
            (request.client.elapsed, request.client.isDetached) = (.seconds(-3_600), true)
            let handle = try await cluster.nodes[0].builds.beginBuild(request)
            try await TestCluster.wait("the build has ended") {
                cluster.nodes[0].builds.views(for: .unrestricted).isEmpty
            }
            let error = await #expect(throws: BuildError.self) {
                try await handle.evaluate(try await handle.load(try TestGraph.chain(["true"])))
            }
            #expect(error?.message.contains("build-timeout of scope shop/pr-7") == true)
        }
    }

    @Test func `an executor applies its own tables, and those of the coordinator`() async throws {
        func change(_ node: inout NodeConfiguration) {
            if node.name == "n0" {
                node.worker.slots = 0
                Self.set("slow", in: &node) { $0.stepTimeout = .seconds(1) }
            } else {
                Self.set("confined", in: &node) {
                    $0.constraints = ["pool=untrusted"].compactMap(LabelConstraint.init(flag:))
                }
            }
        }
        try await TestCluster.with(2, change: change) { cluster in
            var error = await #expect(throws: BuildError.self) { try await Self.build("a", in: "confined", cluster) }
            #expect(error?.message.contains("n1 is not one of them") == true)
            error = await #expect(throws: BuildError.self) {
                try await Self.build("b", in: "slow", cluster, script: "sleep 100")
            }
            #expect(error?.message.contains("its scope's timeout of 1 s") == true)
        }
    }

    @Test(arguments: [0, 1])
    func `coordinators share the slots of a scope, and a waiting step says so`(first: Int) async throws {
        try await TestCluster.with(2) { cluster in
            let limits = [try #require(CacheScope("shop")): 1]
            let held = try await cluster.nodes[first].executor.scopeSlots.acquire(limits, priority: .normal)
            let other = cluster.nodes[1 - first].executor.scopeSlots
            let lines = Mutex<[String]>([])
            async let next = other.acquire(limits, priority: .normal) { status in
                lines.withLock { $0.append("\(status)") }
            }
            try await TestCluster.wait("the wait is shown") {
                lines.withLock { $0.contains { $0.contains("slots of scope shop") } }
            }
            await held.release()
            try await next.release()
        }
    }

    @Test func `untrusted steps wait for their part of a team's slots, while the team gets the rest`() async throws {
        try await TestCluster.with(2) { cluster in
            let (shop, slots) = (try #require(CacheScope("shop")), cluster.nodes.map(\.executor.scopeSlots))
            let held = try await slots[0].acquire([shop: 2], untrusted: [shop: 1], priority: .normal)
            let isWaiting = Mutex(false)
            async let next = slots[1].acquire([shop: 2], untrusted: [shop: 1], priority: .normal) { _ in
                isWaiting.withLock { $0 = true }
            }
            try await TestCluster.wait("the wait is shown") { isWaiting.withLock(\.self) }
            try await slots[1].acquire([shop: 2], priority: .normal).release()
            await held.release()
            try await next.release()
        }
    }

    @Test func `a team cannot hold more streams by making more scopes`() async throws {
        try await TestCluster.with(1) { cluster in
            let slots = cluster.nodes[0].executor.scopeSlots
            var held: [ScopeSlots.Held] = []
            for path in (0..<ScopeSlots.teamStreamsMax).map({ "shop/pr-\($0)" }) + ["other/pr"] {
                held.append(try await slots.acquire([try #require(CacheScope(path)): 1], priority: .normal))
            }
            let limits = [try #require(CacheScope("shop/last")): 1]
            let isWaiting = Mutex(false)
            async let last = slots.acquire(limits, priority: .normal) { _ in isWaiting.withLock { $0 = true } }
            try await TestCluster.wait("the wait is shown") { isWaiting.withLock(\.self) }
            for step in held { await step.release() }
            try await last.release()
        }
    }

    @Test func `the usage of a scope is the sum of all nodes`() async throws {
        try await TestCluster.with(2) { cluster in
            for (node, path) in [(0, "shop"), (1, "shop/main"), (1, "other")] {
                let scope = try #require(CacheScope(path))
                cluster.nodes[node].status.counters.scopes.add(ScopeUsage(cacheHits: 1), to: scope)
            }
            let shop = try #require(CacheScope("shop"))
            try await TestCluster.wait("both nodes are counted") {
                await cluster.nodes[0].scopes(within: shop).map { "\($0.scope) \($0.cacheHits)" }
                    == ["shop 2", "shop/main 1"]
            }
        }
    }

    @Test func `du and prune stay within a scope, and keep layers that another one needs`() async throws {
        try await TestCluster.with(1) { cluster in
            let (node, shop) = (cluster.nodes[0], try #require(CacheScope("shop")))
            try await Self.build("own", in: "shop/main", cluster)
            try await Self.build("foreign", in: "other", cluster)
            let listed = try await Self.entries(.list(filters: [], scope: shop), at: node)
            #expect(listed.contains { $0.size > 0 } && listed.allSatisfy { shop.contains($0.scope) })
            let usage = await node.scopes(within: shop)
            #expect(
                usage.map(\.scope) == ["shop", "shop/main"] && usage.allSatisfy { $0.bytes > 0 && $0.cpuSeconds > 0 })

            // The scope now shares all layers of the other one.
            for var record in try node.store.leastRecentlyUsed(.max) where record.scope.path == "other" {
                (record.key, record.scope) = (record.canonicalKey.scoped(shop), shop)
                try node.store.store(record)
            }
            var policy = GCPolicy(includesAll: true)
            policy.scope = shop
            try await TestCluster.wait("the scope has no records") { [policy] in
                _ = try await Self.entries(.prune(policy), at: node)
                return try !node.store.scopes().keys.contains(where: shop.contains)
            }
            #expect(try await Self.build("again", in: "other", cluster, script: "echo foreign > /o") == nil)
            #expect(await node.scopes(within: try #require(CacheScope("other"))).first?.cacheHits ?? 0 > 0)
        }
    }

    @Test func `status, explain and the metrics show a client only its own scope`() async throws {
        try await TestCluster.with(1) { cluster in
            try await Self.build("finished", in: "shop/main", cluster)
            let (node, running) = (cluster.nodes[0], try await Self.begin("running", in: "shop/main", cluster))
            #expect(await node.builds().map(\.scope) == ["shop/main"])
            for (path, isShown) in [("shop", true), ("shop/main/pr-7", false), ("blog", false)] {
                let viewer = BuildViewer(try #require(CacheScope(path)))
                var shown = [await !node.builds(for: viewer).isEmpty, await !node.scopes(within: viewer.scope).isEmpty]
                for reference in ["finished", "running", nil] {
                    shown.append(await node.report(ofBuild: reference, for: viewer) != nil)
                }
                if case .bytes(let text) = await NodeMetrics(node, certificateExpiry: { nil }).response(for: viewer)
                    .body
                {
                    shown.append(String(decoding: text, as: UTF8.self).contains(#"scope="shop""#))
                }
                #expect(shown == Array(repeating: isShown, count: 6), "\(path)")
            }
            await running.abandon(reason: "test")
        }
    }

    @Test func `a build cannot exceed the priority of its scope`() async throws {
        try await TestCluster.with(1, change: { Self.set("shop", in: &$0) { $0.priorityMax = .low } }) { cluster in
            var identity = BuildIdentity(id: "a", priority: .high)
            identity.scope = try #require(CacheScope("shop/pr-7"))
            let request = BuildRequest(identity, session: nil)
            let error = await #expect(throws: BuildError.self) {
                _ = try await cluster.nodes[0].builds.beginBuild(request)
            }
            #expect(error?.isDenial == true)
        }
    }

    @Test func `the usage of 10,000 scopes is bounded`() throws {
        let counters = ScopeUsageCounters()
        for number in 0..<10_000 { counters.add(ScopeUsage(cacheHits: 1), to: try #require(CacheScope("s\(number)"))) }
        #expect(counters.usage(within: .root).count <= ScopeUsageCounters.scopesMax)
        #expect(counters.teams.count == ScopeUsageCounters.teamsMax + 1)
        #expect(counters.teams.values.reduce(0) { $0 + $1.cacheHits } == 10_000)
    }
}
