internal import GoFormats
internal import LLB
internal import OCI

/// Collects the parts of an exec op, and numbers its mounts and inputs when the op is added.
struct ExecOpBuilder {
    /// The op without its mounts.
    var op = Pb_ExecOp()
    private var mounts: [(message: Pb_Mount, source: DefinitionBuilder.Edge?)] = []
    private var secretMounts: [Pb_Mount] = []
    private var sshAgents: [Pb_Mount] = []

    /// Applies the flags of RUN and the build's container options.
    mutating func set(_ run: Instruction.Run, _ options: DockerfileOptions) {
        op.meta.hostname = options.hostname
        op.meta.cgroupParent = options.cgroupParent
        op.meta.ulimit = options.ulimits
        op.meta.removeMountStubsRecursive = true
        op.meta.extraHosts = options.extraHosts
        if let proxy = options.proxy { op.meta.proxyEnv = proxy }
        op.network = run.network == .unset ? options.network : run.network
        op.security = run.security
        op.cdiDevices = run.devices
    }

    /// Adds a bind, cache or tmpfs mount, whose changes are not kept.
    mutating func addMount(_ message: Pb_Mount, from source: DefinitionBuilder.Edge? = nil) {
        var message = message
        message.output = -1
        mounts.append((message, source))
    }

    mutating func addSecret(_ mount: RunMount) {
        let id = mount.secretID
        if let name = mount.env {
            var variable = Pb_SecretEnv()
            variable.id = id
            variable.name = name
            variable.optional = !mount.isRequired
            op.secretenv.append(variable)
            if mount.target.isEmpty { return }
        }
        var message = Pb_Mount(.secret, at: mount.target.nonEmpty ?? "/run/secrets/\(GoPath.base(id))")
        message.secretOpt.id = id
        message.secretOpt.uid = mount.uid ?? 0
        message.secretOpt.gid = mount.gid ?? 0
        message.secretOpt.mode = mount.mode ?? 0o400
        message.secretOpt.optional = !mount.isRequired
        secretMounts.append(message)
    }

    mutating func addSSHAgent(_ mount: RunMount) {
        var message = Pb_Mount(.ssh, at: mount.target.nonEmpty ?? "/run/buildkit/ssh_agent.\(sshAgents.count)")
        message.sshopt.id = mount.id
        message.sshopt.uid = mount.uid ?? 0
        message.sshopt.gid = mount.gid ?? 0
        message.sshopt.mode = mount.mode ?? 0o600
        message.sshopt.optional = !mount.isRequired
        sshAgents.append(message)
    }

    /// Numbers the mounts and inputs, adds the op and returns the new root filesystem.
    func add(
        to builder: inout DefinitionBuilder, root: DefinitionBuilder.Edge?, platform: Platform,
        metadata: Pb_OpMetadata, locations: [Pb_Location]
    ) -> DefinitionBuilder.Edge {
        var exec = op
        if let agent = sshAgents.first, !exec.meta.env.contains(where: { $0.hasPrefix("SSH_AUTH_SOCK=") }) {
            exec.meta.env.append("SSH_AUTH_SOCK=" + agent.dest)
        }
        var inputs: [DefinitionBuilder.Edge] = []
        // The root filesystem is output 0. The sort is stable.
        let all = mounts + [(message: Pb_Mount(.bind, at: "/"), source: root)]
        for var mount in all.sorted(by: { $0.message.dest < $1.message.dest }) {
            if let source = mount.source {
                if !inputs.contains(source) { inputs.append(source) }
                mount.message.input = Int64(inputs.firstIndex(of: source) ?? 0)
            }
            exec.mounts.append(mount.message)
        }
        exec.mounts += secretMounts + sshAgents
        return builder.add(.exec(exec), inputs: inputs, platform: platform, metadata: metadata, locations: locations)
    }
}

extension Pb_Mount {
    /// Creates a mount without an input.
    init(_ type: Pb_MountType, at target: String, isReadOnly: Bool = false) {
        self.init()
        input = -1
        dest = target
        mountType = type
        readonly = isReadOnly
    }
}
