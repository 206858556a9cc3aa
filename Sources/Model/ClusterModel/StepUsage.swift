/// What one run of a step's container has used.
package struct StepUsage: Hashable, Sendable {
    /// More than any machine has, but small enough that the sum over all steps of a node cannot overflow.
    package static let bytesMax: Int64 = 1 << 46

    /// The state of a container that is still running.
    package struct Sample: Hashable, Sendable {
        package static let programsMax: Int = 8

        /// The CPUs that it has used since the sample before.
        package var cpus: Double
        package var memoryBytes: Int64
        /// The names of its processes, without their arguments, which may be secret.
        package var programs: [String]

        package init(cpus: Double, memoryBytes: Int64, programs: [String]) {
            self.cpus = cpus
            self.memoryBytes = memoryBytes
            self.programs = programs
        }
    }

    /// Nil once the run has ended.
    package var sample: Sample?
    /// The time for which the container ran.
    package var seconds = 0.0
    package var cpuSeconds = 0.0
    /// The time for which its processes could have run, but got no CPU.
    package var cpuWaitSeconds = 0.0
    /// The peak memory without the page cache; 0 if it was not measured.
    package var peakBytes: Int64 = 0
    /// The memory that its node allowed such steps; nil if unknown.
    package var availableBytes: Int64?
    /// The reference of the build that it ran for, which is not that of the builds that only shared it.
    package var build = ""
    package var oomKills = 0
    package var isShortOfMemory = false
    package var isShortOfCPU = false

    package init(seconds: Double = 0, cpuSeconds: Double = 0, peakBytes: Int64 = 0) {
        self.seconds = seconds
        self.cpuSeconds = cpuSeconds
        self.peakBytes = peakBytes
    }

    /// The CPUs that it would have kept busy on average; nil if its CPU time was not measured.
    ///
    /// Waiting counts, or a step on a crowded node would seem to need little, and be crowded further.
    package var cpus: Double? { cpuSeconds > 0 && seconds > 0 ? (cpuSeconds + cpuWaitSeconds) / seconds : nil }

    /// The resources that it was short of: `cpu` and `memory`.
    package var shortages: [String] { (isShortOfCPU ? ["cpu"] : []) + (isShortOfMemory ? ["memory"] : []) }

    /// Marks the shortages of a run on a node with `cpus`; `limitBytes` is the build's own limit.
    ///
    /// A step is short of a resource if it used nine tenths of it, was OOM-killed, or waited for a CPU a quarter of its time.
    package mutating func markShortages(cpus: Int, limitBytes: Int64?, wasKilled: Bool) {
        let limit = min(limitBytes ?? .max, availableBytes ?? .max)
        oomKills = wasKilled ? 1 : 0
        isShortOfMemory = wasKilled || peakBytes > limit / 10 * 9
        // More CPUs would save a shorter step nothing that matters.
        isShortOfCPU = seconds >= 1 && (cpuWaitSeconds >= seconds / 4 || cpuSeconds >= 0.9 * Double(cpus) * seconds)
    }

    /// Returns this usage together with that of earlier runs, or of other steps.
    package func adding(_ other: StepUsage?) -> StepUsage {
        guard let other else { return self }
        var sum = self
        sum.seconds += other.seconds
        sum.cpuSeconds += other.cpuSeconds
        sum.cpuWaitSeconds += other.cpuWaitSeconds
        sum.oomKills += other.oomKills
        sum.peakBytes = max(peakBytes, other.peakBytes)
        sum.isShortOfMemory = isShortOfMemory || other.isShortOfMemory
        sum.isShortOfCPU = isShortOfCPU || other.isShortOfCPU
        return sum
    }

    /// Clamps a size, such as one from a peer, to the range from 0 to `bytesMax`.
    package static func clamped(bytes: Int64) -> Int64 { min(max(0, bytes), bytesMax) }
}

/// The memory that a node allows its steps.
package struct NodeMemory: Hashable, Sendable {
    package var totalBytes: Int64
    /// The part for the steps of all untrusted scopes.
    package var untrustedBytes: Int64

    package init(totalBytes: Int64, untrustedBytes: Int64) {
        self.totalBytes = totalBytes
        self.untrustedBytes = untrustedBytes
    }

    /// Returns the most that one step can use.
    package func bytes(isUntrusted: Bool) -> Int64 { isUntrusted ? untrustedBytes : totalBytes }
}

/// The estimated needs of a node's steps, for autoscalers.
package struct StepDemand: Hashable, Sendable {
    /// The memory of the steps that wait for a slot or for a node.
    package var queuedBytes: Int64 = 0
    /// The CPUs of the same steps; an unknown step counts as one.
    package var queuedCPUs = 0.0
    package var runningBytes: Int64 = 0
    /// The memory of the largest step, whether it waits or runs.
    package var largestBytes: Int64 = 0

    package init() {}

    /// Adds one step.
    package mutating func add(bytes: Int64, cpus: Double?, isRunning: Bool) {
        largestBytes = max(largestBytes, bytes)
        guard !isRunning else { return runningBytes += bytes }
        queuedBytes += bytes
        queuedCPUs += cpus ?? 1
    }

    /// Adds other steps.
    package mutating func add(_ other: StepDemand) {
        queuedBytes += other.queuedBytes
        queuedCPUs += other.queuedCPUs
        runningBytes += other.runningBytes
        largestBytes = max(largestBytes, other.largestBytes)
    }
}

/// A node has killed a step for lack of memory, and will not run it again.
package struct OOMKill: Hashable, Sendable {
    package var node: PeerID
    /// The memory that the step could really have there.
    package var availableBytes: Int64

    package init(node: PeerID, availableBytes: Int64) {
        self.node = node
        self.availableBytes = availableBytes
    }

    /// Derives the available memory from the killed run.
    ///
    /// A step that was killed far below the node's limit shows that the node has less than it claims.
    package init(node: PeerID, usage: StepUsage) {
        let reached = usage.peakBytes > 0 ? usage.peakBytes / 3 * 4 : nil
        self.init(node: node, availableBytes: [reached, usage.availableBytes].compactMap(\.self).min() ?? 0)
    }
}
