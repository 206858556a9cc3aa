internal import ClusterModel
internal import Solver

/// A step in a regular slot of a `SlotQueue`.
///
/// It cannot be preempted, so a build that would preempt it gets a spare slot.
struct SlotHolder {
    var priority: BuildPriority
    /// The number of running steps and the slot time of its build; nil unless the build is big.
    var big: (running: Int, used: Duration)?
    /// A build that is known to have more seconds of work gets no spare slot on account of this step.
    var yieldsToSecondsMax: Double

    /// Whether it may yield to such a step, regardless of the slot time that the step's build has used here.
    func mayYield(to other: BuildPriority, _ estimate: StepEstimate?) -> Bool {
        guard other == priority else { return other > priority }
        return big != nil && estimate?.buildSeconds ?? 0 <= yieldsToSecondsMax
    }

    func yields(to request: SlotRequest, of usage: BuildSlotUsage, at now: MonotonicInstant) -> Bool {
        guard mayYield(to: request.priority, request.estimate) else { return false }
        guard request.priority == priority else { return true }
        guard let big, big.running > usage.running else { return false }
        let used = usage.used(at: now)
        return used < SlotQueue.smallUse || used * SlotQueue.bigFactor <= big.used
    }
}
