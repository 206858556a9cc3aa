internal import Files
internal import Glibc
internal import LLB

/// The v2 cgroup that is delegated to a rootless node, as by systemd's `Delegate=yes`.
///
/// The node moves itself into the child `node`, because a cgroup with processes cannot enable controllers for its
/// children. Steps run below the child `steps`.
enum DelegatedCgroup {
    /// The parent cgroup of all steps; nil if no cgroup is delegated to the node.
    static let steps: String? = {
        let lines = (FileDescriptor.text(at: "/proc/self/cgroup") ?? "").split(separator: "\n")
        guard UserNamespace.current != nil, Cgroup.isUnified,
            let own = lines.first(where: { $0.hasPrefix("0::") })?.dropFirst(3)
        else { return nil }
        let path = own == "/" ? "" : String(own)
        let directory = Cgroup.root + path
        let members = (FileDescriptor.text(at: directory + "/cgroup.procs") ?? "").split(separator: "\n")
        // A cgroup that has other processes, such as a shell, is not the node's to change.
        guard members.contains("\(getpid())"), members.allSatisfy(isOurs),
            ["/node", "/steps"].allSatisfy({ mkdir(directory + $0, 0o755) == 0 || errno == EEXIST }),
            StepCgroup.write(members.map(String.init), to: directory + "/node/cgroup.procs")
        else { return nil }
        for group in [directory, directory + "/steps"] { enableControllers(below: group) }
        return path + "/steps"
    }()

    private static func enableControllers(below directory: String) {
        for controller in ["memory", "cpu", "cpuset", "pids"] {
            _ = StepCgroup.write(["+" + controller], to: directory + "/cgroup.subtree_control")
        }
    }

    /// Returns whether a process is in the node's user namespace, as the guard process is.
    private static func isOurs(_ pid: Substring) -> Bool {
        guard let own = stat.of("/proc/self/ns/user", followingLinks: true) else { return false }
        return own.st_ino == stat.of("/proc/\(pid)/ns/user", followingLinks: true)?.st_ino
    }

    /// Creates a step's cgroup; the result is empty if none is delegated or the step requests another parent.
    static func create(_ cgroup: Cgroup) -> StepCgroup {
        let directory = Cgroup.root + cgroup.path
        guard let steps, contains(cgroup) else { return StepCgroup() }
        for group in cgroup.ancestors where group.path.hasPrefix(steps + "/") {
            mkdir(Cgroup.root + group.path, 0o755)
            enableControllers(below: Cgroup.root + group.path)
        }
        guard mkdir(directory, 0o755) == 0 || errno == EEXIST else { return StepCgroup() }
        return StepCgroup(group: try? FileDescriptor.open(directory, O_RDONLY | O_DIRECTORY))
    }

    static func contains(_ cgroup: Cgroup) -> Bool { steps.map { cgroup.path.hasPrefix($0 + "/") } ?? false }

    /// Returns the cgroup files and values that set these limits (cgroup-v2.rst).
    static func settings(for resources: Pb_LinuxResources) -> [(file: String, value: String)] {
        func limit(_ number: Int64) -> String { number > 0 ? "\(number)" : "max" }
        var settings: [(file: String, value: String)] = []
        if resources.memory != 0 { settings.append(("memory.max", limit(resources.memory))) }
        if resources.memorySwap != 0 {
            // The build specifies the sum of memory and swap.
            let swap = resources.memorySwap < 0 ? "max" : "\(resources.memorySwap - max(0, resources.memory))"
            settings.append(("memory.swap.max", swap))
        }
        // The real weight is set when the step starts; this write checks that the controller is available.
        if resources.cpuShares != 0 { settings.append(("cpu.weight", "100")) }
        if resources.cpuQuota != 0 || resources.cpuPeriod != 0 {
            let period = resources.cpuPeriod == 0 ? "" : " \(resources.cpuPeriod)"
            settings.append(("cpu.max", limit(resources.cpuQuota) + period))
        }
        if !resources.cpusetCpus.isEmpty { settings.append(("cpuset.cpus", resources.cpusetCpus)) }
        if !resources.cpusetMems.isEmpty { settings.append(("cpuset.mems", resources.cpusetMems)) }
        return settings
    }
}
