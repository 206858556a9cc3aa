/// A step's part of the node's processors, and the way back for its use of memory.
package struct StepShare: Sendable {
    /// When processors are scarce, the step gets as much of their time as this many other steps.
    var processorWeight: Int
    /// Called once when the step's container has ended by itself.
    var measured: @Sendable (MemoryUse) -> Void

    package init(processorWeight: Int = 1, measured: @escaping @Sendable (MemoryUse) -> Void = { _ in }) {
        self.processorWeight = processorWeight
        self.measured = measured
    }
}

/// The memory that one run of a step used, as its control group tells it.
package struct MemoryUse: Hashable, Sendable {
    /// The reason for which the kernel killed a process.
    package enum Kill: Hashable, Sendable {
        /// The step exceeded the limit that its build gave it.
        case ownLimit
        /// The machine, or a control group around the step, had no more.
        case shortage
    }

    /// The most that it held at once, without pages of files, which the kernel can take back; 0 when not known.
    package var peakBytes: Int64
    /// Nil when the kernel killed none of its processes for memory.
    package var kill: Kill?
}
