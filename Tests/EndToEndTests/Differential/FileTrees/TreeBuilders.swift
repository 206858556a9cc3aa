internal import Foundation
internal import Synchronization

/// The builder under test and the oracle, which all histories of a run share.
final class TreeBuilders: Sendable {
    /// The faults so far, of all histories.
    struct Faults: Equatable, Sendable {
        var kills = 0
        var prunes = 0
        var freezes = 0
        var isActive = false
        var isNodeDown = false
    }

    /// Steps need no network, and a namespace for each would cost CPU time.
    static let nodeFlags = ["--network-mode", "host", "--http", "off"]

    let base: BaseImage
    /// By node; the same address for all if the builder under test is a buildkitd.
    let addresses: [String]
    /// The address of a buildkitd; nil if each build is compared with that of a new single node.
    let oracle: String?
    /// Nil if the builder under test is a buildkitd.
    private let cluster: TestCluster?
    private let workspace: Workspace
    private let state = Mutex(Faults())
    /// The logs of the killed processes.
    private let earlierLogs = Mutex("")

    init(_ options: FileTreeRun.Options, in workspace: Workspace) async throws {
        self.workspace = workspace
        base = try await BaseImage.make(in: workspace, applets: TreeDockerfileGenerator.applets)
        if let executable = options.oracle {
            oracle = try await workspace.startBuildkitd(executable, as: "oracle")
        } else {
            oracle = nil
        }
        if let executable = options.buildkitd {
            cluster = nil
            addresses = Array(repeating: try await workspace.startBuildkitd(executable), count: TreeHistory.nodeCount)
        } else {
            let names = (0..<TreeHistory.nodeCount).map { "n\($0)" }
            let cluster = try await TestCluster.start(names, in: workspace, more: Self.nodeFlags)
            (self.cluster, addresses) = (cluster, cluster.nodes.map(\.address))
        }
    }

    var isCluster: Bool { cluster != nil }
    var faults: Faults { state.withLock { $0 } }

    /// Waits until no node is down, and returns the faults until then.
    func waitForNodes() async throws -> Faults {
        try await eventually("the restart of a node", within: 120) { state.withLock { $0.isNodeDown ? nil : $0 } }
    }

    /// Applies a fault, after any other that is in progress; the builds of other histories go on meanwhile.
    func apply(_ fault: TreeHistory.Fault?) async throws {
        guard let cluster, let fault else { return }
        try await eventually("the end of other faults", within: 300) {
            state.withLock { !exchange(&$0.isActive, with: true) }
        }
        defer { state.withLock { ($0.isActive, $0.isNodeDown) = (false, false) } }
        switch fault {
        case .kill(let node):
            state.withLock { ($0.kills, $0.isNodeDown) = ($0.kills + 1, true) }
            try await cluster.nodes[node].crash()
            earlierLogs.withLock { $0 += cluster.nodes[node].log }
            try await cluster.nodes[node].start()
            try await cluster.waitUntilComplete()
        case .freeze(let node, let duration):
            state.withLock { $0.freezes += 1 }
            try await cluster.nodes[node].freeze(for: duration)
        case .prune(let node):
            state.withLock { $0.prunes += 1 }
            let result = try await cluster.nodes[0].command(
                ["prune", "--all"] + (node.map { ["--node", "n\($0)"] } ?? []), within: 300)
            guard result.status == 0 else { throw HarnessFailure("\(fault): \(result.errors)") }
        }
    }

    /// Stops the nodes, and describes those that have died or have had corrupt data.
    func stopAndVerify() async throws -> [String] {
        var reports: [String] = []
        for node in cluster?.nodes ?? [] {
            if node.process?.isRunning != true { reports.append("\(node.name) died: \(node.log.suffix(4_000))") }
            try await node.stop()
            let result = try await workspace.run(
                [TestNode.binary(), "store", "verify", "--root", node.root], within: 300)
            if result.status != 0 { reports.append("the store of \(node.name): \(result.output)\(result.errors)") }
        }
        // A node repairs a layer whose files differ from its manifest, which would hide the bug that wrote them.
        let logs = earlierLogs.withLock { $0 } + (cluster?.nodes ?? []).map(\.log).joined()
        let repairs = logs.split(separator: "\n").filter { $0.contains("corrupt data was quarantined") }
        return reports + (repairs.isEmpty ? [] : [repairs.joined(separator: "\n")])
    }
}
