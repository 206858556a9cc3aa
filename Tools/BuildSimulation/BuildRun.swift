internal import ClusterModel
internal import Simulation

/// Runs scripts of builds and faults on a simulated cluster; equal settings and scripts give equal outcomes.
package struct BuildRun: Sendable {
    /// A deliberate defect of all nodes, which shows that an invariant can fail.
    package enum Defect: Sendable {
        /// Steps stay in their queues, which violates `idle`.
        case noRebalancing
        /// All builds run in the root scope, which violates `scope`.
        case noScopes
        /// Invalidations stay on the nodes that made them, which violates `replaced`.
        case noReplication
        /// A directory keeps its own files when it gets a snapshot, which violates `exact`.
        case mergesBranches
        /// Steps name no earlier writes, which violates `contained`.
        case noRequiredWrites
        /// No node learns of the others' branches, which violates `latest`.
        case noMountSearch
        /// All mounts are `shared`, which violates `locked`.
        case noLocks
        /// Directories are never saved and steps never move, which violates `twice`.
        case noSnapshots
    }

    /// Gives each step of the workload a cache mount, which all builds share; see `MountChecker`.
    package struct CacheMounts: Sendable {
        package enum Sharing: String, Sendable, CaseIterable { case shared, locked, `private` }

        var sharing: Sharing
        var hasBucket: Bool

        package init(_ sharing: Sharing, hasBucket: Bool = false) {
            self.sharing = sharing
            self.hasBucket = hasBucket
        }
    }

    /// Two equal branches on a base, and a short step that reads both.
    package struct Branches: Sendable {
        var seconds: Double
        var baseBytes: Int64
        package var resultBytes: Int64 = 1_000
        /// The number of times that the same three commands run, each time on top of the last result.
        package var rounds = 1

        package init(seconds: Double, baseBytes: Int64) {
            self.seconds = seconds
            self.baseBytes = baseBytes
        }
    }

    /// Determines the builds and all random choices of the run.
    package var seed: UInt64
    /// The number of nodes, including those that join later.
    package var nodes: Int
    /// The number of slots per node.
    package var slots: Int
    package var defect: Defect?
    /// Whether the builds have run before, so that some nodes know the run times of most steps.
    package var hasHistory = true
    /// The rates of the nodes' links in Mbit/s, repeated for further nodes; if empty, all are `BuildWorkload.rate`.
    package var linkMegabits: [Int] = []
    /// The speeds of the nodes' CPUs in percent, repeated for further nodes; if empty, all are 100.
    package var speedPercents: [Int] = []
    /// If set, it replaces the random stages of each build.
    package var branches: Branches?
    package var cacheMounts: CacheMounts?
    /// If set, it replaces the builds, and the nodes' slots.
    var mixed: MixedWorkload?

    package init(seed: UInt64, nodes: Int, slots: Int = 2) {
        self.seed = seed
        self.nodes = nodes
        self.slots = slots
    }

    /// Returns the number of a node's slots, which is that of its CPUs.
    func slots(of node: Int) -> Int { mixed?.nodes[node].cpus ?? slots }

    /// Returns the memory that a node announces; nil if the scheduler ignores memory.
    func announcedMemory(of node: Int) -> NodeMemory? {
        guard let mixed, mixed.policy == .resources else { return nil }
        return NodeMemory(totalBytes: mixed.nodes[node].memoryBytes, untrustedBytes: 0)
    }

    /// Returns the rate of a node's link in bytes per second.
    func linkRate(of node: Int) -> Double {
        linkMegabits.isEmpty ? BuildWorkload.rate : Double(linkMegabits[node % linkMegabits.count]) * 125_000
    }

    func linkRate(between node: Int, and other: Int) -> Double { min(linkRate(of: node), linkRate(of: other)) }

    /// Returns the seconds of work that a node's CPU does per second.
    func speed(of node: Int) -> Double {
        speedPercents.isEmpty ? 1 : Double(speedPercents[node % speedPercents.count]) / 100
    }

    /// Runs the script and checks the invariants of `BuildChecker`.
    ///
    /// - Throws: an error if the workload generates an invalid graph.
    package func run(_ script: BuildScript) throws -> BuildOutcome {
        let workload = try BuildWorkload(
            seed: seed, requests: script.requests, branches: branches, mixed: mixed, sharing: cacheMounts?.sharing)
        let bound = max(workload.chainSeconds, seconds(for: workload.workSeconds, script))
        let tasks = DeterministicExecutor(seed: seed)
        var outcome = tasks.intercept {
            let cluster = BuildCluster(self, workload, script, tasks: tasks)
            // Far more than any run needs that ends at all.
            cluster.run(secondsMax: 3_600 + 20 * bound)
            return cluster.outcome
        }
        outcome.boundSeconds = bound
        return outcome
    }

    /// Shrinks a script to the builds and faults that it needs to violate the same invariant as `violation`.
    package func shrink(_ script: BuildScript, keeping violation: String, runsMax: Int = 300) -> BuildScript {
        let name = violation.prefix { $0 != ":" }
        var shrinker = ScriptShrinker()
        shrinker.runsMax = runsMax
        var (best, before) = (script.entries, Int.max)
        while best.count < before {
            before = best.count
            best = shrinker.fewest(of: best) {
                (try? run(BuildScript($0)))?.violations.contains { $0.hasPrefix(name) } ?? false
            }
        }
        return BuildScript(best)
    }

    /// Returns the time that all slots together need for `work` seconds; a node counts from its start to its death.
    private func seconds(for work: Double, _ script: BuildScript) -> Double {
        let changes = script.faults(among: nodes).filter { $0.fault == .kill || $0.fault == .join }
        var present = Set(0..<nodes).subtracting(changes.filter { $0.fault == .join }.map(\.node))
        var (rest, now) = (work, 0.0)
        for (fault, node, second) in changes.sorted(by: { $0.second < $1.second }) {
            let done = (Double(second) - now) * Double(present.count * slots)
            guard done < rest else { break }
            (rest, now) = (rest - done, Double(second))
            if fault == .kill { present.remove(node) } else { present.insert(node) }
        }
        return now + rest / Double(max(1, present.count * slots))
    }
}
