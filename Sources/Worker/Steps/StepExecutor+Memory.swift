internal import Files
internal import LLB

/// The control groups in which steps are measured.
extension StepExecutor {
    /// The control group around this node's steps, and whether it is one of version 2.
    package var controlGroup: (path: String, isUnified: Bool) {
        (configuration.controlGroupParent, ControlGroups.isUnified)
    }

    /// Whether this node makes the groups that the step runs in, and the runtime none.
    func canPlace(_ request: Request, _ runtime: ContainerRuntime) -> Bool {
        UserNamespace.current != nil
            || (runtime.canLeaveGroups && request.resources == nil && request.devices.nodes.isEmpty)
    }

    /// Makes a group around the one that the runtime will make and remove, so that its counts outlast the step.
    ///
    /// False when the step needs none, as the runtime leaves its groups to this node, or when none can be made.
    func nest(_ request: Request, _ runtime: ContainerRuntime, _ groups: ControlGroups) -> Bool {
        !canPlace(request, runtime) && StepPlace.make(groups, devices: nil) != nil
    }

    /// Gives the groups of a step their weight, and begins to follow its memory.
    func gauge(_ request: Request, _ groups: ControlGroups, isNested: Bool) -> MemoryGauge {
        let isUnified = ControlGroups.isUnified
        groups.weigh(request.share.processorWeight, shares: request.resources?.cpuShares ?? 0, isUnified: isUnified) {
            StepPlace.write([$0], to: $1)
        }
        return MemoryGauge(
            groups, isUnified: isUnified, isNested: isNested,
            limitBytes: request.resources.flatMap { $0.memory > 0 ? $0.memory : nil }, content: ControlGroups.contentOf)
    }
}
