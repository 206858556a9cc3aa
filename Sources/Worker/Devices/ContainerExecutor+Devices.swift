package import ClusterModel
internal import Interfaces
package import LLB

extension ContainerExecutor {
    /// Checks that this node has a step's devices, before the step's inputs are fetched.
    ///
    /// `required` lists the devices of its placement constraints.
    ///
    /// - Throws: `OperationError.deviceMissing` if another node should be tried.
    package func checkDevices(
        of op: Pb_ExecOp, entitlements: Set<Entitlement>, required: [String]
    ) throws(OperationError) {
        guard !op.cdiDevices.isEmpty else { return }
        _ = try configuration.devices.catalog().edits(
            for: op.cdiDevices, entitlements: entitlements, required: required)
    }

    /// Returns the container edits for the devices that a step requests.
    func devices(of op: Pb_ExecOp, _ context: OperationContext) throws(OperationError) -> CDIContainerEdits {
        guard !op.cdiDevices.isEmpty else { return CDIContainerEdits() }
        let catalog = configuration.devices.catalog { context.log(2, Array("warning: \($0)\n".utf8)) }
        return try catalog.edits(for: op.cdiDevices, entitlements: context.entitlements)
    }
}

extension CDIContainerEdits {
    /// Returns the spec with the devices added; their mounts are added with the step's other mounts.
    func applied(to specification: OCIRuntimeSpec) throws(OperationError) -> OCIRuntimeSpec {
        guard self != CDIContainerEdits() else { return specification }
        var specification = specification
        specification.environment = environment(over: specification.environment)
        for group in groups where !specification.user.supplementaryGroups.contains(group) {
            specification.user.supplementaryGroups.append(group)
        }
        specification.devices = try hostDevices(uid: specification.user.uid, gid: specification.user.gid)
        specification.hooks = hooks
        return specification
    }
}
