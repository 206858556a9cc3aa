/// A step's part of the node's processors, and the way back for its use of memory.
package struct StepResourceOptions: Sendable {
    /// When processors are scarce, the step gets as much of their time as this many other steps.
    var cpuWeight: Int
    /// Called once when the step's container has ended by itself.
    var reportMemoryUsage: @Sendable (MemoryUsage) -> Void

    package init(cpuWeight: Int = 1, reportMemoryUsage: @escaping @Sendable (MemoryUsage) -> Void = { _ in }) {
        self.cpuWeight = cpuWeight
        self.reportMemoryUsage = reportMemoryUsage
    }
}

/// The memory that one run of a step used, as its control group tells it.
package struct MemoryUsage: Hashable, Sendable {
    /// The reason for which the kernel killed a process.
    package enum OOMKill: Hashable, Sendable {
        /// The step exceeded the limit that its build gave it.
        case ownLimit
        /// The machine, or a control group around the step, had no more.
        case nodeOutOfMemory
    }

    /// The most that it held at once, without pages of files, which the kernel can take back; 0 when not known.
    package var peakBytes: Int64
    /// Nil when the kernel killed none of its processes for memory.
    package var kill: OOMKill?
}
