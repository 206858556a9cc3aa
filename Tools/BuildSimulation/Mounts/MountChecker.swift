internal import CacheMap
internal import ClusterModel
internal import LLB
internal import OCI
internal import Solver
internal import Worker

/// Checks what the steps of the build simulation find in their cache mounts.
///
/// It knows the true content of each directory and the true origin of each layer, and reads no history.
///
/// - `exact`: every state that a step sees was made in one directory, or in a copy taken while no step wrote to it.
/// - `contained`: it has the writes of every step that this step depends on.
/// - `latest`: until two builds have overlapped, a step sees the writes of all earlier ones in its scope.
/// - `locked`: a `locked` or `private` step is alone in its directory.
/// - `twice`: without a fault, no step starts twice in one build.
/// - `repeat`: a step that starts again sees nothing of its aborted start.
final class MountChecker {
    /// What a run writes to each of its mounts when it begins, and when it ends or is killed.
    enum Mark: Hashable {
        case began(Int), ended(Int)
        /// The content of a directory that is being restored.
        case torn
    }

    private struct Run {
        let build: BuildID
        let key: CacheKey
        let scope: CacheScope
        let mounts: [String]
    }

    let bucket: SimulatedBucket?
    private(set) var snapshots: [Digest: [Mark]] = [:]
    private unowned let cluster: BuildCluster
    private var runs: [Run] = []
    private var runsByLayer: [Int: Int] = [:]
    /// The states that steps have left.
    private var states: Set<[Mark]> = [[]]
    /// The running steps by directory, each with whether it needs to be alone.
    private var users: [String: [(run: Int, isExclusive: Bool)]] = [:]
    private var haveOverlapped = false
    private var abortedRuns: [Int] = []

    init(_ cluster: BuildCluster) {
        self.cluster = cluster
        bucket = cluster.settings.cacheMounts?.hasBucket == true ? SimulatedBucket() : nil
    }

    private var isFaultless: Bool { !cluster.hasOtherFaults(than: .slow) }

    func store(_ content: [Mark]) -> Digest {
        if !Self.running(in: content).isEmpty { cluster.checker.violate("exact: a snapshot has half of a step") }
        let layer = Digest.of("snapshot \(snapshots.count)".utf8)
        snapshots[layer] = content
        return layer
    }

    private static func running(in content: [Mark]) -> Set<Int> {
        var running: Set<Int> = []
        for mark in content {
            if case .began(let run) = mark { running.insert(run) }
            if case .ended(let run) = mark { running.remove(run) }
        }
        return running
    }

    /// Checks the directories of a step that starts, and returns its number.
    func began(_ step: SimulatedRun, _ uses: [CacheMountUse], in paths: [String]) -> Int {
        let number = runs.count
        if cluster.nodes.reduce(0, { $0 + $1.builds.count }) > 1 { haveOverlapped = true }
        if runs.contains(where: { $0.build == step.build && $0.key == step.key }) {
            cluster.outcome.repeatedMountSteps += 1
            if isFaultless { cluster.checker.violate("twice: build \(step.build) starts a step again") }
        }
        let dependencies = dependencies(of: step)
        for (use, path) in zip(uses, paths) {
            let content = step.node.shells.disk.directories[path] ?? [.torn]
            func lacks(_ run: Int) -> Bool { runs[run].mounts.contains(use.id) && !content.contains(.ended(run)) }
            if !states.contains(content) || Self.running(in: content) != Set(users[path, default: []].map(\.run)) {
                cluster.checker.violate("exact: build \(step.build) gets a state of \(use.id) that no steps have made")
            }
            if dependencies.contains(where: lacks) {
                cluster.checker.violate("contained: build \(step.build) lacks the writes of a dependency in \(use.id)")
            }
            let earlier = runs.indices.filter { runs[$0].build != step.build && runs[$0].scope == step.scope }
            if isFaultless, !haveOverlapped, use.sharing != .private, earlier.contains(where: lacks) {
                cluster.checker.violate("latest: build \(step.build) lacks the writes of an earlier build in \(use.id)")
            }
            // No step fails here and no client cancels, so the cluster has caused each abort.
            if abortedRuns.contains(where: { content.contains(.began($0)) }) {
                cluster.checker.violate("repeat: build \(step.build) finds the files of an aborted start in \(use.id)")
            }
            let isExclusive = use.sharing != .shared
            if users[path, default: []].contains(where: { $0.isExclusive || isExclusive }) {
                cluster.checker.violate("locked: build \(step.build) is not alone in \(use.id)")
            }
            users[path, default: []].append((number, isExclusive))
            write(.began(number), to: path, at: step.node)
        }
        runs.append(Run(build: step.build, key: step.key, scope: step.scope, mounts: uses.map(\.id)))
        cluster.outcome.mountSteps += 1
        return number
    }

    func ended(_ number: Int, of step: SimulatedRun, in paths: [String]) {
        for path in paths {
            users[path]?.removeAll { $0.run == number }
            write(.ended(number), to: path, at: step.node)
        }
    }

    func aborted(_ number: Int) { abortedRuns.append(number) }

    func made(_ layer: LayerDescriptor, by number: Int) { runsByLayer[layer.number] = number }

    private func write(_ mark: Mark, to path: String, at node: SimulatedNode) {
        node.shells.disk.directories[path]?.append(mark)
        if let content = node.shells.disk.directories[path], !content.contains(.torn) { states.insert(content) }
    }

    /// Returns the runs with cache mounts that went into a step's inputs.
    private func dependencies(of step: SimulatedRun) -> [Int] {
        var (seen, rest) = (Set<Int>(), step.inputs.compactMap { $0.chain.layers.last?.number })
        while let next = rest.popLast() { if seen.insert(next).inserted { rest += cluster.layers[next].inputs } }
        return seen.compactMap { runsByLayer[$0] }
    }
}
