import Cluster
import ClusterModel
import Coordinator
import Foundation
import Gossip
import Interfaces
import LLB
import OCI
import Snapshots
import Solver
import SwiftProtobuf
import Synchronization
import Tasks
import Testing
import Transfer
import Wire
import Worker

@testable import CacheMounts
@testable import ClusterCache
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Runs steps with a cache mount on the nodes of a test cluster.
extension ClusterMountTests {
    /// The output of a step.
    final class Output: Sendable {
        private let kept = Mutex("")
        var text: String { kept.withLock { $0 } }
        func add(_ more: String) { kept.withLock { $0 += more } }
    }

    /// Creates a cluster whose nodes offer each other no replicas unless `change` enables them.
    static func with(
        _ count: Int, change: (inout NodeConfiguration) -> Void = { _ in },
        _ body: @Sendable (TestCluster) async throws -> Void
    ) async throws {
        try await TestCluster.with(
            count,
            change: {
                $0.mounts.replicaDelay = .seconds(3_600)
                change(&$0)
            }, body)
    }

    /// A step with the mount at `/c`.
    static func step(
        _ script: String, id: String = "/c", sharing: Pb_CacheSharingOpt = .shared
    ) -> Pb_ExecOp {
        var op = Pb_ExecOp()
        op.meta.args = ["/bin/sh", "-c", "cd /c; " + script]
        (op.meta.env, op.meta.cwd, op.network) = (["PATH=/bin"], "/", .none)
        op.mounts = [.with { $0.dest = "/" }, .cache(id, sharing: sharing)]
        return op
    }

    /// Runs a step at a node; returns its output, and adds its progress to `shown`.
    ///
    /// `other` is the id of a second mount, at `/tmp`.
    @discardableResult
    static func run(
        _ script: String, at number: Int, _ cluster: TestCluster, id: String = "/c",
        sharing: Pb_CacheSharingOpt = .shared, withoutCache build: String? = nil, from: String? = nil,
        other: String? = nil, shown: Output = Output()
    ) async throws -> String {
        let node = cluster.nodes[number]
        let root = LayerChain([try node.stores.snapshots.importDirectory(cluster.context)])
        var op = step(script, id: id, sharing: sharing)
        op.mounts[0].output = -1
        if let from { (op.mounts[1].input, op.mounts[1].selector) = (0, from) }
        if let other {
            op.mounts.append(op.mounts[1])
            (op.mounts[2].dest, op.mounts[2].cacheOpt.id) = ("/tmp", other)
        }
        let output = Output()
        var context = OperationContext(
            log: { _, bytes in for to in [output, shown] { to.add(String(decoding: bytes, as: UTF8.self)) } },
            progress: { shown.add("[\($0.id)]") })
        context.build = BuildIdentity(id: BuildID(build ?? UUID().uuidString))
        context.ignoresCache = build != nil
        _ = try await node.steps.execute(op, platform: nil, resources: nil, inputs: [root], context: context)
        return output.text
    }

    /// Runs `body` while a step waits between two scripts; returns what it prints.
    @discardableResult
    static func during(
        _ before: String, then after: String = "true", at number: Int, _ cluster: TestCluster,
        sharing: Pb_CacheSharingOpt = .shared, _ body: () async throws -> Void
    ) async throws -> String {
        let (shown, gate) = (Output(), "." + UUID().uuidString)
        let script = "\(before); echo begun; until [ -e \(gate) ]; do sleep 0.02; done; \(after)"
        async let output = run(script, at: number, cluster, sharing: sharing, shown: shown)
        try await TestCluster.wait("the step runs") { shown.text.contains("begun") }
        try await body()
        for branch in cluster.nodes[number].mounts.table.branches where !branch.holders.isEmpty {
            try Data().write(
                to: URL(fileURLWithPath: "\(cluster.nodes[number].mounts.storage.path(of: branch.id))/\(gate)"))
        }
        return try await output.replacing("begun\n", with: "")
    }

    /// The path of a node's first directory.
    static func directory(at node: Node) throws -> String {
        node.mounts.storage.path(of: try #require(node.mounts.table.branches.first { $0.record.hasDirectory }).id)
    }

    static func mounts(of node: Node) async throws -> [CacheUsage] {
        try await node.cache.diskUsage().records.filter { $0.kind == "exec.cachemount" }
    }

    static func version(at node: Node) async throws -> Digest {
        let mounts = node.mounts
        for branch in mounts.table.branches { await mounts.save(branch.id) }
        return try #require(mounts.table.branches.compactMap(\.record.layer).first)
    }
}
