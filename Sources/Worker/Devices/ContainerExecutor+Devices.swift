package import ClusterModel
package import LLB
internal import Interfaces

extension ContainerExecutor {
    /// Finds out whether a step gets its devices here, before anything is brought here for it.
    ///
    /// `required` are the devices of its placement constraints.
    ///
    /// - Throws: `OperationError.deviceMissing` where another node is to be tried.
    package func checkDevices(of op: Pb_ExecOp, entitlements: Set<Entitlement>, required: [String]) throws(OperationError) {
        guard !op.cdiDevices.isEmpty else { return }
        _ = try configuration.devices.catalog().edits(
            for: op.cdiDevices, entitlements: entitlements, required: required)
    }

    /// What the devices that a step asks for change in its container.
    func devices(of op: Pb_ExecOp, _ context: OperationContext) throws(OperationError) -> CDIContainerEdits {
        guard !op.cdiDevices.isEmpty else { return CDIContainerEdits() }
        let catalog = configuration.devices.catalog { context.log(2, Array("warning: \($0)\n".utf8)) }
        return try catalog.edits(for: op.cdiDevices, entitlements: context.entitlements)
    }
}

extension CDIContainerEdits {
    /// A container that has the devices, too; their mounts are made with the others.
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
