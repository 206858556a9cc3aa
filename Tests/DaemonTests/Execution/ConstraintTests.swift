import CacheMap
import Cluster
import ClusterModel
import Coordinator
import Interfaces
import LLB
import OCI
import Scheduler
import Solver
import Tasks
import Testing
import Worker

@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Placement on real nodes that differ in entitlements, labels, platforms and networks.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct ConstraintTests {
    /// Builds one step with n0 as the coordinator, and returns the name of the node that ran it.
    private func executor(
        _ name: String, _ cluster: TestCluster, entitlements: Set<Entitlement> = [], constraint: String? = nil,
        _ change: (inout Pb_Op) -> Void = { _ in }
    ) async throws -> String? {
        var request = BuildRequest(reference: name, session: cluster.session("s"))
        request.identity.entitlements = entitlements
        request.attributes["peerbuild.constraint"] = constraint
        let handle = try await cluster.nodes[0].builds.beginBuild(request)
        var graph = TestGraph()
        let directory = graph.directory()
        let step = graph.run("echo \(name) > /o", on: directory, change: change)
        let reference = try await handle.load(try graph.definition(for: step))
        _ = try await handle.run(exporting: BuildResult(references: .single(reference)))
        return await cluster.nodes[0].report(ofBuild: name)?.vertices.first { $0.outcome == .executed }?.node
    }

    private static func allowEntitlements(_ parameters: inout NodeConfiguration) {
        parameters.worker.entitlements = ["n1": ["network.host"], "n2": ["security.insecure"]][parameters.name] ?? []
    }

    private static func addLabels(_ parameters: inout NodeConfiguration) {
        parameters.worker.labels =
            ["n1": ["disk": "hdd", "zone": "a"], "n2": ["disk": "nvme"]][parameters.name] ?? [:]
    }

    @Test func `a privileged step runs on a node that allows it, whichever node coordinates`() async throws {
        try await TestCluster.with(3, change: Self.allowEntitlements) { cluster in
            let both: Set<Entitlement> = ["network.host", "security.insecure"]
            let insecure = try await executor("a", cluster, entitlements: both) { $0.exec.security = .insecure }
            #expect(insecure == "n2")
            let host = try await executor("b", cluster, entitlements: both) { $0.exec.network = .host }
            #expect(host == "n1")
            let error = await #expect(throws: BuildError.self) {
                try await executor("c", cluster, entitlements: both) {
                    $0.exec.security = .insecure
                    $0.exec.network = .host
                }
            }
            #expect(error?.message.contains("n1: does not allow security.insecure") == true)
            #expect(error?.message.contains("n2: does not allow network.host") == true)
        }
    }

    @Test func `an executor enforces its own policy, whatever the coordinator sends`() async throws {
        try await TestCluster.with(2, change: Self.allowEntitlements) { cluster in
            var operation = Pb_Op()
            operation.exec.meta.args = ["/bin/true"]
            operation.exec.mounts = [Pb_Mount()]
            (operation.exec.mounts[0].dest, operation.exec.mounts[0].input) = ("/", -1)
            operation.exec.security = .insecure
            let execution = StepRequest(
                requester: .build("b"), build: BuildIdentity(id: "b", entitlements: [.securityInsecure]),
                coordinator: cluster.nodes[0].selfID, operation: operation, resources: nil,
                name: "step",
                key: CacheKey(Digest.of([1])), aliases: [], inputs: [],
                session: nil, ignoresCache: false)
            let outcome = try await cluster.nodes[0].executor.remote.execute(
                execution, on: cluster.nodes[1].selfID,
                StepRequest.Observer(started: {}, log: { _, _ in }, progress: { _ in }))
            let capabilities: NodeCapabilities? = if case .rejected(let sent) = outcome { sent } else { nil }
            #expect(capabilities?.entitlements == ["network.host"], "\(outcome)")
        }
    }

    @Test func `a build without the entitlement does not get the cached result of a privileged step`() async throws {
        try await TestCluster.with(2, change: Self.allowEntitlements) { cluster in
            _ = try await executor("a", cluster, entitlements: ["network.host"]) { $0.exec.network = .host }
            let error = await #expect(throws: BuildError.self) {
                try await executor("a", cluster) { $0.exec.network = .host }
            }
            #expect(error?.message.contains("network.host is not allowed") == true)
        }
    }

    @Test func `a container on the coordinator does not get an entitlement that only a peer allows`() async throws {
        try await TestCluster.with(2, change: Self.allowEntitlements) { cluster in
            var request = BuildRequest(reference: "b", session: cluster.session("s"))
            request.identity.entitlements = ["network.host"]
            let handle = try await cluster.nodes[0].builds.beginBuild(request)
            let reference = try await handle.load(TestGraph.chain(["echo > /o"]))
            var root = Pb_Mount()
            root.dest = "/"
            let container = try await handle.newContainer(
                ContainerRequest(mounts: [.init(root, tree: .reference(reference))], network: .host))
            var meta = Pb_Meta()
            meta.args = ["/bin/true"]
            var result: String
            do { result = "\(try await container.start(ProcessRequest(meta: meta)).end())" } catch {
                result = "\(error)"
            }
            #expect(result.contains("network.host is not allowed"), "\(result)")
            try? await container.release()
            await handle.abandon(reason: "the test is over")
        }
    }

    @Test func `worker constraints and the build's constraints select nodes by label`() async throws {
        try await TestCluster.with(3, change: Self.addLabels) { cluster in
            let filters = [
                (["labels.disk==nvme"], "n2"), (["labels.zone"], "n1"), (["labels.disk~=^nv"], "n2"),
                (["labels.disk", "labels.zone!=a"], "n2"), (["id==\(cluster.nodes[1].selfID)"], "n1"),
            ]
            for (index, (filter, expected)) in filters.enumerated() {
                let node = try await executor("f\(index)", cluster) { $0.constraints.filter = filter }
                #expect(node == expected, "\(filter)")
            }
            #expect(try await executor("a", cluster, constraint: "disk=hdd,zone=a") == "n1")
            let unmet = await #expect(throws: BuildError.self) {
                try await executor("b", cluster, constraint: "disk=hdd") { $0.constraints.filter = ["labels.zone!=a"] }
            }
            for part in ["n0: has no label disk", "n1: has label zone=a", "n2: has label disk=nvme"] {
                #expect(unmet?.message.contains(part) == true, "\(String(describing: unmet))")
            }
            let invalid = await #expect(throws: BuildError.self) {
                try await executor("c", cluster) { $0.constraints.filter = ["disk==nvme"] }
            }
            #expect(invalid?.message.contains("invalid worker constraint") == true)
        }
    }

    @Test func `a queued step skips a free node that does not satisfy its constraints`() async throws {
        try await TestCluster.with(3, slots: 1, change: Self.addLabels) { cluster in
            let (freed, never) = (Promise<Void>(), Promise<Void>())
            let (queued, later) = (cluster.nodes[1].slots, cluster.nodes[2].slots)
            let urgent = SlotRequest(build: "other", priority: .high)
            try await withThrowingTaskGroup(of: Void.self) { group in
                defer { group.cancelAll() }
                // The longer queue sends the step to n1; n0 is idle throughout.
                for _ in 0..<2 { group.addTask { try await queued.withSlot(urgent) { _ in try await never.value } } }
                for _ in 0..<6 { group.addTask { try await later.withSlot(urgent) { _ in try await freed.value } } }
                try await TestCluster.wait("the slots are taken") {
                    queued.current.running > 0 && later.current.queued > 3
                }
                async let node = executor("a", cluster) { $0.constraints.filter = ["labels.disk"] }
                let waiting = cluster.nodes[1].executor.waiting
                try await TestCluster.wait("the step waits") { waiting.hasMovable }
                #expect(waiting.movable.first?.constraints.labels.map(\.description) == ["label disk"])
                freed.fulfil(())
                #expect(try await node == "n2")
            }
        }
    }

    @Test func `one build runs the steps of two platforms at once, each on its native node`() async throws {
        let foreign = Platform(os: "linux", architecture: "s390x")
        let change = { @Sendable (parameters: inout NodeConfiguration) in
            // n0 declares the foreign platform as an emulated one.
            parameters.worker.platforms = parameters.name == "n0" ? [.host, foreign] : [foreign]
        }
        try await TestCluster.with(2, change: change) { cluster in
            #expect(cluster.nodes[1].builds.worker.platforms.prefix(1) == [foreign])
            #expect(cluster.nodes[1].builds.worker.platforms.contains(.host))
            let request = BuildRequest(reference: "b", session: cluster.session("s"))
            let handle = try await cluster.nodes[0].builds.beginBuild(request)
            var graph = TestGraph()
            let directory = graph.directory()
            let steps = [Platform.host, foreign].map { platform in
                graph.run("sleep 1000", on: directory) {
                    $0.platform.os = "linux"
                    $0.platform.architecture = platform.architecture
                }
            }
            let target = graph.pass(steps[0], requiring: [steps[1]])
            let reference = try await handle.load(try graph.definition(for: target))
            try await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask { _ = try? await handle.readFile(reference, path: "/o", range: nil) }
                defer { group.cancelAll() }
                // n0 has two slots, and would run both steps if it were native to both.
                try await TestCluster.wait("each node runs a step") {
                    cluster.nodes.map(\.slots.current.running) == [1, 1]
                }
                await handle.abandon(reason: "the test is over")
            }
        }
    }

    @Test func `a node without a step network gets only the steps that need none`() async throws {
        let change = { @Sendable (parameters: inout NodeConfiguration) in
            parameters.worker.networkMode = parameters.name == "n0" ? .none : .host
        }
        try await TestCluster.with(2, change: change) { cluster in
            let isolated = try await executor("a", cluster) { $0.exec.network = .none }
            #expect(isolated == "n0")
            let connected = try await executor("b", cluster)
            #expect(connected == "n1")
        }
    }
}
