internal import Scheduler
package import Tasks
package import Worker

extension Slots {
    /// Returns the slots of a node's steps, which take the memory of their cgroup into account.
    ///
    /// `spare` slots are for small or high-priority builds; nil selects the default.
    package static func ofSteps(
        count: Int, spare: Int?, lendsSlots: Bool, in steps: ContainerExecutorConfiguration, clock: any NodeClock
    ) -> Slots {
        Slots(
            count: count, spare: spare ?? SlotQueue.spareSlots(beside: count), lendsSlots: lendsSlots, clock: clock,
            memory: {
                let group = steps.cgroup
                return StepMemory(
                    below: group.path, untrusted: group.untrusted, isUnified: group.isUnified,
                    limitBytes: steps.limits.totalMemoryBytes, KernelFile.content(of:))
            })
    }
}
