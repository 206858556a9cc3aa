internal import Files
internal import Glibc
internal import LLB

/// Rootless mode: a step either behaves as it would on any other node, or is rejected.
extension ContainerExecutor {
    /// The resources of setrlimit(2), indexed by number.
    private static let limitNames = [
        "cpu", "fsize", "data", "stack", "core", "rss", "nproc", "nofile", "memlock", "as", "locks", "sigpending",
        "msgqueue", "nice", "rtprio", "rttime",
    ]

    /// Whether this process runs in a user namespace instead of as the machine's root.
    package static var isRootless: Bool { UserNamespace.current != nil }

    /// The remedy for a rootless node in a container that masks paths of `/proc`; empty for other nodes.
    var maskedProcRemedy: String {
        guard Self.isRootless, !configuration.sharesPIDNamespace,
            (try? MountTable.entries())?.contains(where: { $0.mountPoint == "/proc/sys" }) == true
        else { return "" }
        return "; the container masks paths of /proc: unmask them, or start the node with --no-process-sandbox"
    }

    /// A summary of a rootless node's limitations for the operator; nil for other nodes.
    package static var rootlessSummary: String? {
        guard let namespace = UserNamespace.current else { return nil }
        return "this node is rootless, with the IDs 0 to \(namespace.idCount - 1) for files and steps"
            + (DelegatedCgroup.steps == nil ? "; it cannot measure or limit steps: \(cgroupRemedy)" : "")
    }

    private static let cgroupRemedy =
        "delegate a cgroup v2 to it (`systemd-run --user --scope -p Delegate=yes peerbuild ...`)"

    /// Validates a container for a rootless node and sets its resource limits.
    ///
    /// - Throws: `OperationError.needsRoot` if this node cannot create the container as specified.
    func prepareRootless(
        _ specification: OCIRuntimeSpec, _ runtime: ContainerRuntime, _ cgroup: Cgroup
    ) throws(OperationError) {
        guard let namespace = UserNamespace.current else { return }
        guard runtime.supportsExternalCgroups else {
            throw .needsRoot("a rootless node needs crun: install the package crun")
        }
        guard !specification.isInsecure else {
            throw .needsRoot("a rootless node cannot run a step with security.insecure")
        }
        guard specification.devices.isEmpty else { throw .needsRoot("a rootless node cannot give devices to a step") }
        if case .none(let reason?) = specification.network {
            throw .needsRoot("the step would have no network: \(reason); or build with `--network none`")
        }
        let user = specification.process.user
        if let id = ([user.uid, user.gid] + user.supplementaryGroups).first(where: { Int($0) >= namespace.idCount }) {
            throw .needsRoot("the step runs with the ID \(id), and \(namespace.idLimitMessage)")
        }
        guard cgroup.path.hasPrefix(configuration.cgroupParent + "/") else {
            throw .needsRoot(
                "a rootless node cannot run a step below another cgroup: build without --cgroup-parent")
        }
        for limit in specification.ulimits { try Self.check(limit) }
        guard let resources = specification.resources else { return }
        for (file, value) in DelegatedCgroup.settings(for: resources) {
            guard DelegatedCgroup.contains(cgroup),
                StepCgroup.write([value], to: "\(Cgroup.root)\(cgroup.path)/\(file)")
            else {
                throw .needsRoot(
                    "a rootless node cannot set the step's \(file) to \(value): build without that limit, or "
                        + "\(Self.cgroupRemedy) with the controller \(file.prefix { $0 != "." })")
            }
        }
    }

    private static func check(_ limit: Pb_Ulimit) throws(OperationError) {
        var own = rlimit()
        guard let number = limitNames.firstIndex(of: limit.name.lowercased()),
            getrlimit(__rlimit_resource_t(number), &own) == 0, UInt(truncatingIfNeeded: limit.hard) > own.rlim_max
        else { return }
        throw .needsRoot(
            "a rootless node cannot raise the ulimit \(limit.name) above its own, \(own.rlim_max): ask for less, or "
                + "start the node with a higher one")
    }
}
