internal import ClusterModel

/// Builds with unequal needs of memory and CPU, on nodes of two sizes.
///
/// Each kind of build runs once, so that the nodes can learn. Then all measured builds arrive together.
package struct MixedWorkload: Sendable {
    /// The usage of one step, as `scripts/soak mixed-workload` records it.
    package struct Step: Sendable, Decodable {
        /// The kind of build; its steps form a chain, in the order of the list.
        var build: String
        var name: String
        var seconds: Double
        var cpuSeconds: Double
        var peakMemoryBytes: Int64

        /// Whether the simulation can run it.
        package var isValid: Bool {
            (0.001...86_400).contains(seconds) && (0...1e7).contains(cpuSeconds)
                && (0...StepUsage.bytesMax).contains(peakMemoryBytes)
        }
    }

    /// The size of a node.
    package struct Size: Sendable {
        var cpus: Int
        var memoryBytes: Int64

        package init(cpus: Int, memoryMiB: Int) { (self.cpus, memoryBytes) = (cpus, Int64(memoryMiB) << 20) }
    }

    /// How steps get to nodes.
    package enum Policy: String, Sendable, CaseIterable {
        /// The product's scheduler with its default slots.
        case resources = "by memory and CPU"
        /// The same with one slot for each CPU, and without knowledge of memory or CPU use.
        case slots = "by slots only"
        /// Separate builders. A build waits for one that is idle and has enough memory for all its steps.
        case oneBuildPerNode = "one build per node"
    }

    /// An invented workload, in which the builds mostly wait for downloads, and every third has a large link step.
    package static let example = ["web", "tool", "service"].flatMap { build in
        let link = Step(build: build, name: "link", seconds: 5, cpuSeconds: 5, peakMemoryBytes: 2_000 << 20)
        return [
            Step(build: build, name: "download", seconds: 60, cpuSeconds: 3, peakMemoryBytes: 50 << 20),
            Step(build: build, name: "compile", seconds: 5, cpuSeconds: 5, peakMemoryBytes: 300 << 20),
        ] + (build == "service" ? [link] : [])
    }

    /// The steps of each kind of build.
    let kinds: [[Step]]
    let nodes: [Size]
    private let builds: Int
    private(set) var policy = Policy.resources

    /// `steps` must not be empty, and `builds` is the number of measured builds.
    package init(steps: [Step], nodes: [Size], builds: Int) {
        kinds = Dictionary(grouping: steps, by: \.build).sorted { $0.key < $1.key }.map(\.value)
        self.nodes = nodes
        self.builds = builds
    }

    /// The time at which the measured builds arrive, well after the first ones have ended.
    var startSeconds: Double { 10 + 2 * kinds.joined().reduce(0) { $0 + $1.seconds } }

    /// Runs the workload; the outcome's `throughput` and `oomKills` cover the measured builds.
    package func run(_ policy: Policy, seed: UInt64) throws -> BuildOutcome {
        var (run, workload) = (BuildRun(seed: seed, nodes: nodes.count), self)
        workload.policy = policy
        (run.mixed, run.hasHistory) = (workload, false)
        var outcome = try run.run(BuildScript((0..<kinds.count + builds).map { .request(.init(number: $0)) }))
        outcome.seconds -= startSeconds
        return outcome
    }
}
