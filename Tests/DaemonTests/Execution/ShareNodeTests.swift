import Admission
import ClusterModel
import Coordinator
import Dashboard
import Foundation
import Interfaces
import LLB
import Testing
import Worker

@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// What a guest can take of a real node, and what remains for a team.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct ShareNodeTests {
    private static let guest = "shop/main/guests/guest-1"

    private static func begin(_ name: String, in path: String, _ cluster: TestCluster) async throws -> any BuildHandle {
        var request = BuildRequest(reference: name, session: cluster.session("s"))
        request.identity.scope = try #require(CacheScope(path))
        return try await cluster.nodes[0].builds.beginBuild(request)
    }

    /// Runs a step that holds `megabytes` in its `/dev/shm`, and then `script`.
    private static func build(
        in path: String, megabytes: Int, then script: String = "true", _ cluster: TestCluster
    ) async throws {
        let handle = try await begin(UUID().uuidString, in: path, cluster)
        let fill = "busybox dd if=/dev/zero of=/dev/shm/f bs=1M count=\(megabytes) && \(script)"
        let reference = try await handle.load(try TestGraph.chain([fill]))
        _ = try await handle.run(exporting: BuildResult(references: .single(reference)))
    }

    /// Returns a number from a file of the cgroup of untrusted steps, given its names in cgroup v1 and v2.
    private static func untrusted(_ controller: String, _ v1: String, _ v2: String, _ cluster: TestCluster) -> Int? {
        let group = cluster.nodes[0].steps.configuration.cgroup
        let path =
            group.isUnified
            ? "\(group.untrusted)/\(controller).\(v2)" : "/\(controller)\(group.untrusted)/\(controller).\(v1)"
        return KernelFile.content(of: "/sys/fs/cgroup" + path).flatMap { Int($0.prefix(while: \.isNumber)) }
    }

    @Test func `untrusted steps get half of the memory and little CPU, and yield both slot and memory to a team`()
        async throws
    {
        func change(_ node: inout NodeConfiguration) {
            (node.worker.slots, node.worker.spareSlots, node.stepLimits.totalMemoryBytes) = (1, 0, 64 << 20)
        }
        try await TestCluster.with(1, change: change) { cluster in
            let error = await #expect(throws: BuildError.self) {
                try await Self.build(in: Self.guest, megabytes: 45, cluster)
            }
            #expect(error?.message.contains("32 MiB for all untrusted steps") == true)
            #expect([256, 25].contains(Self.untrusted("cpu", "shares", "weight", cluster)))
            #expect(Self.untrusted("pids", "max", "max", cluster) != nil)

            let sleeper = Task { try await Self.build(in: Self.guest, megabytes: 26, then: "sleep 1000", cluster) }
            defer { sleeper.cancel() }
            try await TestCluster.wait("the guest holds its memory") {
                let used = Self.untrusted("memory", "usage_in_bytes", "current", cluster) ?? 0
                return used > 25 << 20 && cluster.nodes[0].slots.current.running == 1
            }
            // The second step fits only after the guest's has been ended.
            for megabytes in [10, 45] {
                try await Self.build(in: "shop/main", megabytes: megabytes, then: "sleep 0.6", cluster)
            }
        }
    }

    @Test func `a guest's builds, graphs, containers and dashboards are limited, and its team's are not affected`()
        async throws
    {
        try await TestCluster.with(1) { cluster in
            let (node, scope) = (cluster.nodes[0], try #require(CacheScope(Self.guest)))
            func fill(_ resource: NodeShares.Resource) -> Charge {
                let charge = node.builds.shares.share(of: resource, for: scope).charge()
                for shift in (0...32).reversed() { try? charge.add(1 << shift) }
                return charge
            }
            func isRefused(_ body: () async throws -> Void) async -> Bool {
                do { try await body() } catch { return "\(error)".contains("untrusted scope \(Self.guest) may have") }
                return false
            }
            let running = try await Self.begin("running", in: Self.guest + "/narrowed", cluster)
            let definition = try TestGraph.chain(["true"])
            var mount = Pb_Mount()
            mount.dest = "/"
            let root = try await running.load(definition)
            let container = try await running.newContainer(
                ContainerRequest(mounts: [.init(mount, tree: .reference(root))]))
            var meta = Pb_Meta()
            (meta.args, meta.env) = (["/bin/sh", "-c", "sleep 1000"], ["PATH=/bin"])
            _ = try await container.start(ProcessRequest(meta: meta, descriptors: []))

            let charges = [fill(.builds), fill(.requestBytes), fill(.containers), fill(.viewers)]
            #expect(await isRefused { _ = try await Self.begin("more", in: Self.guest, cluster) })
            #expect(await isRefused { _ = try await running.load(definition) })
            #expect(await isRefused { _ = try await container.start(ProcessRequest(meta: meta, descriptors: [])) })
            #expect(
                await isRefused {
                    try await node.dashboard.cluster.watch(for: BuildViewer(scope)) { _ in throw CancellationError() }
                })
            try await Self.build(in: "shop/main", megabytes: 1, cluster)
            for charge in charges { charge.end() }
            await running.abandon(reason: "test")
        }
    }

    @Test func `the updates of untrusted scopes take turns, and those of a team do not wait`() async throws {
        let (shares, start) = (NodeShares(), ContinuousClock.now)
        let (guest, team) = (try #require(CacheScope(Self.guest)), try #require(CacheScope("shop")))
        async let other: Void = shares.pace(guest)
        for _ in 0..<1_000 { try await shares.pace(team) }
        try await shares.pace(guest)
        try await other
        #expect(start.duration(to: .now) >= .seconds(2))
    }

    @Test(arguments: [(NodeShares.Resource.sources, "sources in progress"), (.vertices, "steps in progress")])
    func `a guest's work waits for its share, and says so`(resource: NodeShares.Resource, unit: String) async throws {
        try await TestCluster.with(1) { cluster in
            let handle = try await Self.begin("waiting", in: Self.guest, cluster)
            let charge = cluster.nodes[0].builds.shares.share(of: resource, for: try #require(CacheScope(Self.guest)))
                .charge()
            while (try? charge.add(1)) != nil {}
            let reference = try await handle.load(try TestGraph.chain(["true"]))
            async let response = handle.run(exporting: BuildResult(references: .single(reference)))
            #expect(await handle.events().contains { "\($0)".contains(unit) })
            charge.end()
            _ = try await response
        }
    }
}
