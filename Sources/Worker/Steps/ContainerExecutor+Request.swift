package import ClusterModel
internal import Interfaces
package import LLB

/// Resolves what a step needs from its client and from the node, before it gets a container.
extension ContainerExecutor {
    /// The maximum size of a secret, as in BuildKit.
    static let secretBytesMax = 500 << 10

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
    private func devices(of op: Pb_ExecOp, _ context: OperationContext) throws(OperationError) -> CDIContainerEdits {
        guard !op.cdiDevices.isEmpty else { return CDIContainerEdits() }
        let catalog = configuration.devices.catalog { context.log(2, Array("warning: \($0)\n".utf8)) }
        return try catalog.edits(for: op.cdiDevices, entitlements: context.entitlements)
    }

    /// A step with its resolved secrets, devices and cache mounts.
    struct Request: Sendable {
        var op: Pb_ExecOp
        var root: Pb_Mount
        /// All other mounts, parents first.
        var mounts: [Pb_Mount]
        var resources: Pb_LinuxResources?
        var inputs: [LayerChain]
        var secrets: StepMounts.Secrets = [:]
        var environmentSecrets: [(name: String, value: String)] = []
        /// The directories of cache mounts by position in `mounts`; several mounts may share one.
        var caches: [Int: String] = [:]
        var cacheLease = CacheMountLease()
        var devices = CDIContainerEdits()
        var context: OperationContext
        var share = StepResourceOptions()

        /// Whether a later step may get the same network namespace.
        ///
        /// An insecure step can reconfigure it. Through a cache mount, a step can pass a socket to another step, which
        /// could then read the later step's traffic; only the root scope is trusted not to.
        var leavesNetworkReusable: Bool {
            op.security != .insecure && (context.scope == .root || !mounts.contains { $0.mountType == .cache })
        }
    }

    func resolveRequest(
        _ written: Pb_ExecOp, platform: Pb_Platform? = nil, resources: Pb_LinuxResources?, inputs: [LayerChain],
        context: OperationContext,
        share: StepResourceOptions = StepResourceOptions()
    ) async throws -> Request {
        let op = written.withAbsoluteMounts
        guard let root = op.mounts.first(where: { StepMounts.components($0.dest).isEmpty && $0.mountType == .bind })
        else { throw OperationError.invalid("an exec op needs a mount with destination /") }
        // SSH mounts without a destination get a default one later, so keep them.
        let others = op.mounts.filter { !StepMounts.components($0.dest).isEmpty || $0.mountType == .ssh }
        let sorted = others.sorted { StepMounts.components($0.dest).count < StepMounts.components($1.dest).count }
        var request = Request(
            op: op, root: root, mounts: sorted, resources: resources, inputs: inputs,
            devices: try devices(of: op, context), context: context, share: share)
        for mount in sorted where mount.mountType == .secret {
            let option = mount.secretOpt
            if let content = try await secret(option.id, optional: option.optional, context) {
                request.secrets[option.id] = content
            }
        }
        request.environmentSecrets = try await variables(of: op.secretenv, context)
        request.mounts = try await withoutMissingAgents(sorted, context)
        try await acquireCaches(&request, platform: platform)
        return request
    }

    /// Fetches the client's secrets that become environment variables.
    func variables(
        of secrets: [Pb_SecretEnv], _ context: OperationContext
    ) async throws -> [(name: String, value: String)] {
        var variables: [(name: String, value: String)] = []
        for variable in secrets {
            let content = try await secret(variable.id, optional: variable.optional, context)
            variables.append((variable.name, String(decoding: content ?? [], as: UTF8.self)))
        }
        return variables
    }

    private func secret(_ id: String, optional: Bool, _ context: OperationContext) async throws -> [UInt8]? {
        guard let content = try await context.session?.secret(id) else {
            guard optional else { throw OperationError.secretNotFound(id: id) }
            return nil
        }
        guard content.count <= Self.secretBytesMax else {
            throw OperationError.invalid("secret \(id) is larger than \(Self.secretBytesMax) bytes")
        }
        return content
    }

    private func withoutMissingAgents(_ mounts: [Pb_Mount], _ context: OperationContext) async throws -> [Pb_Mount] {
        var kept: [Pb_Mount] = []
        for mount in mounts {
            if mount.mountType == .ssh, try await context.session?.hasSSHAgent(mount.sshopt.agentID) != true {
                guard mount.sshopt.optional else { throw OperationError.sshAgentNotFound(id: mount.sshopt.agentID) }
                continue
            }
            kept.append(mount)
        }
        return kept
    }
}
