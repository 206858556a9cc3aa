import Authorization
import ClusterModel
import Foundation
import HTTP
import Interfaces
import Logging
import OCI
import Sodium
import Synchronization
import Testing

@testable import Cluster
@testable import Daemon

/// Real nodes in this process, connected over loopback.
///
/// Each node has its own root directory. A shared directory provides a small root file system for their steps.
struct TestCluster: Sendable {
    /// The timeout for something that should happen soon; it is generous because the machine may be busy.
    static let timeout = Duration.seconds(60)

    let root: String
    let nodes: [Node]
    /// The log of each node, in the order of the nodes.
    let logs: [LogLines]

    var context: String { root + "/context" }

    /// Runs `body` with a cluster of `count` nodes, and shuts it down afterwards.
    static func with(
        _ count: Int, slots: Int = 2, keys: (Int) throws -> ClusterKeyRing? = { _ in nil },
        change: (inout NodeConfiguration) -> Void = { _ in }, _ body: @Sendable (TestCluster) async throws -> Void
    ) async throws {
        let root = NSTemporaryDirectory() + "peerbuild-nodes-\(UUID().uuidString)"
        defer { try? FileManager.default.removeItem(atPath: root) }
        try makeContext(root + "/context")
        var nodes: [Node] = []
        let accountKey = try ClusterKey.generate()
        let logs = (0..<count).map { _ in LogLines() }
        for number in 0..<count {
            var parameters = NodeConfiguration()
            (parameters.name, parameters.root) = ("n\(number)", "\(root)/n\(number)")
            parameters.cluster.bind.port = 0
            parameters.process.keys = try keys(number)
            parameters.process.accountKey = accountKey
            parameters.worker.slots = slots
            parameters.httpLimits.retryTimeout = .seconds(1)
            parameters.process.randomSeed = UInt64(number)
            parameters.process.startSeconds = UInt32(Date().timeIntervalSince1970)
            parameters.cluster.join = nodes.first.map { [$0.peerAddress] } ?? []
            // The registries and web servers of tests listen on loopback.
            for pattern in ["*/pr-*", "*/*/pr-*", "*/*/guest-*", "*/*/*/guest-*"].compactMap(ScopePattern.init) {
                parameters.scopes.tables[pattern, default: ScopePolicy()].egress.allowsLoopback = true
            }
            change(&parameters)
            nodes.append(
                try await Node(parameters, logger: Logger(label: "n\(number)") { _ in logs[number] }))
        }
        let cluster = TestCluster(root: root, nodes: nodes, logs: logs)
        do {
            try await cluster.run(body)
            for node in nodes { await node.stop(leaving: false) }
        } catch {
            for node in nodes { await node.stop(leaving: false) }
            throw error
        }
    }

    private func run(_ body: @Sendable (TestCluster) async throws -> Void) async throws {
        try await withThrowingTaskGroup(of: Void.self) { group in
            defer { group.cancelAll() }
            for node in nodes { group.addTask { try await node.run() } }
            try await Self.wait("the nodes know each other") {
                nodes.allSatisfy { $0.cluster.livePeers.count == nodes.count - 1 }
            }
            try await body(self)
        }
    }

    private static func makeContext(_ path: String) throws {
        let files = FileManager.default
        for name in ["bin", "etc", "tmp", "proc", "sys", "dev", "run"] {
            try files.createDirectory(atPath: "\(path)/\(name)", withIntermediateDirectories: true)
        }
        try files.copyItem(atPath: "/bin/busybox", toPath: path + "/bin/busybox")
        for name in ["sh", "sleep", "cat", "echo", "true", "wc"] {
            try files.createSymbolicLink(atPath: "\(path)/bin/\(name)", withDestinationPath: "busybox")
        }
    }

    /// Waits until a condition holds; fails after `timeout`.
    static func wait(_ what: String, _ condition: () async throws -> Bool) async throws {
        let clock = ContinuousClock()
        let deadline = clock.now + timeout
        while try await !condition() {
            try #require(clock.now < deadline, "in vain: \(what)")
            try await clock.sleep(for: .milliseconds(5))
        }
    }

    func session(_ id: String, secrets: [String: String] = [:], sharedKey: String = "") -> DirectorySession {
        DirectorySession(id: id, directory: context, secrets: secrets, sharedKey: sharedKey)
    }

    /// Returns the number of steps executed on all nodes.
    func executed() async -> UInt64 {
        var sum: UInt64 = 0
        for node in nodes { sum += await node.counters().verticesExecuted }
        return sum
    }
}
