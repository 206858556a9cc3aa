package import ClusterModel

/// A step's CPU weight, and the callback that receives its usage.
package struct StepResourceOptions: Sendable {
    /// The step's CPU share under contention, as a multiple of the default.
    var cpuWeight: Int
    /// The memory for which untrusted steps of other tenants are ended before it starts; nil for all memory.
    var expectedBytes: Int64?
    /// Called once after the step's container has exited, unless it was cancelled.
    package let reportUsage: @Sendable (StepUsage, MemoryUsage.OOMKill?) -> Void

    /// Called while the container runs, when the CPUs that it uses or waits for have changed.
    let reportCPUs: (@Sendable (Double) -> Void)?
    /// Called every few seconds while the container runs.
    let reportSample: (@Sendable (StepUsage) -> Void)?

    package init(
        cpuWeight: Int = 1, expectedBytes: Int64? = 0, reportCPUs: (@Sendable (Double) -> Void)? = nil,
        reportSample: (@Sendable (StepUsage) -> Void)? = nil,
        reportUsage: @escaping @Sendable (StepUsage, MemoryUsage.OOMKill?) -> Void = { _, _ in }
    ) {
        self.cpuWeight = cpuWeight
        self.expectedBytes = expectedBytes
        self.reportUsage = reportUsage
        self.reportCPUs = reportCPUs
        self.reportSample = reportSample
    }
}

/// The memory usage of one run of a step, measured in its cgroup.
package struct MemoryUsage: Hashable, Sendable {
    /// The cause of an OOM kill.
    package enum OOMKill: Hashable, Sendable {
        /// The step exceeded the limit that its build requested.
        case ownLimit
        /// The host or a parent cgroup ran out of memory.
        case nodeOutOfMemory
    }

    /// The peak usage without the reclaimable page cache; 0 if unknown.
    package var peakBytes: Int64
    /// Nil if no process was OOM-killed.
    package var kill: OOMKill?
}
