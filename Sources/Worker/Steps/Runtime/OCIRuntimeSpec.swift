internal import Files
internal import GoFormats
internal import Isolation
internal import LLB

/// The contents of a container's `config.json` (OCI runtime spec 1.0.2).
struct OCIRuntimeSpec {
    struct Mount: Hashable {
        var destination: String
        var type: String
        var source: String
        var options: [String]
    }

    struct Process {
        var arguments: [String]
        var environment: [String]
        var directory: String
        var user: StepUser
    }

    var rootPath: String
    var isRootReadOnly: Bool
    var process: Process
    var hostname: String
    var mounts: [Mount]
    var ulimits: [Pb_Ulimit]
    var resources: Pb_LinuxResources?
    /// The cgroup that the runtime creates and limits; nil if the node has done that.
    var cgroup: String?
    var isInsecure: Bool
    var forbidsNewPrivileges: Bool
    /// Uses the node's PID namespace and `/proc`.
    ///
    /// The kernel refuses a new `/proc` where the node's own has masked paths.
    var sharesPIDNamespace = false
    var network = NetworkPool.Connection.none(reason: nil)
    /// Whether the process gets a terminal, which the runtime sends to the console socket.
    var hasTerminal = false
    /// Additional device nodes and the access allowed to them.
    var devices: [HostDevice] = []
    var hooks: [CDIContainerEdits.Hook] = []
    var seccomp = SeccompProfile.standard

    /// Docker's default capabilities.
    static let defaultCapabilities = [
        "CAP_AUDIT_WRITE", "CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_FOWNER", "CAP_FSETID", "CAP_KILL", "CAP_MKNOD",
        "CAP_NET_BIND_SERVICE", "CAP_NET_RAW", "CAP_SETFCAP", "CAP_SETGID", "CAP_SETPCAP", "CAP_SETUID",
        "CAP_SYS_CHROOT",
    ]

    /// The maximum: when memory runs out, the kernel kills steps before the node and other programs.
    private static let oomScoreAdjustment: Int64 = 1_000

    private static let maskedPaths = [
        "/proc/acpi", "/proc/asound", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats",
        "/proc/sched_debug", "/proc/scsi", "/proc/timer_list", "/proc/timer_stats", "/sys/devices/virtual/powercap",
        "/sys/firmware",
    ]

    private static let readOnlyPaths = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"]

    var encoded: [UInt8] {
        let program = isInsecure ? nil : SeccompFilter.encodedProgram(of: seccomp)
        let hooksByTime = CDIContainerEdits.hookNames.compactMap { time -> JSONValue.Member? in
            let hooks = hooks.filter { $0.time == time }
            return hooks.isEmpty ? nil : JSONValue.Member(time, .array(hooks.map(Self.json)))
        }
        return JSONValue([
            "ociVersion": "1.0.2", "process": processJSON,
            "root": JSONValue(["path": rootPath, "readonly": isRootReadOnly]),
            "hostname": hostname, "mounts": orderedMounts.map(Self.json), "linux": linux,
            "annotations": program.map { JSONValue([SeccompFilter.annotation: $0]) },
            "hooks": hooks.isEmpty ? nil : JSONValue.object(hooksByTime),
        ]).compact
    }

    /// The `process` object alone, which the runtime's `exec` command takes.
    var encodedProcess: [UInt8] { processJSON.compact }

    private var processJSON: JSONValue {
        let user = process.user
        let capabilities = isInsecure ? LinuxCapabilities.ofThisProcess : Self.defaultCapabilities
        let groups = user.supplementaryGroups.nonEmpty
        return JSONValue([
            "terminal": hasTerminal, "user": JSONValue(["uid": user.uid, "gid": user.gid, "additionalGids": groups]),
            "args": process.arguments, "env": process.environment, "cwd": process.directory,
            "capabilities": JSONValue(["bounding": capabilities, "effective": capabilities, "permitted": capabilities]),
            "rlimits": ulimits.map(Self.json), "oomScoreAdj": Self.oomScoreAdjustment,
            "noNewPrivileges": forbidsNewPrivileges && !isInsecure,
        ])
    }

    /// All mounts, with those of `/dev` last.
    ///
    /// In the root scope, another step can redirect a mount inside a cache mount by changing a link. If it lands on
    /// `/dev`, whose entries the runtime opens with all its privileges, the runtime's own `/dev` covers it.
    var orderedMounts: [Mount] {
        let all = systemMounts + mounts
        func isInDev(_ mount: Mount) -> Bool { StepMounts.components(mount.destination).first == "dev" }
        return all.filter { !isInDev($0) } + all.filter(isInDev)
    }

    private var systemMounts: [Mount] {
        let access = isInsecure ? "rw" : "ro"
        return [
            sharesPIDNamespace
                ? Mount(destination: "/proc", type: "bind", source: "/proc", options: ["rbind"])
                : Mount(destination: "/proc", type: "proc", source: "proc", options: ["nosuid", "noexec", "nodev"]),
            Mount(
                destination: "/dev", type: "tmpfs", source: "tmpfs",
                options: ["nosuid", "strictatime", "mode=755", "size=65536k"]),
            Mount(
                destination: "/dev/pts", type: "devpts", source: "devpts",
                options: ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]),
            Mount(
                destination: "/dev/shm", type: "tmpfs", source: "shm",
                options: ["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"]),
            Mount(
                destination: "/dev/mqueue", type: "mqueue", source: "mqueue", options: ["nosuid", "noexec", "nodev"]),
            Mount(destination: "/sys", type: "sysfs", source: "sysfs", options: ["nosuid", "noexec", "nodev", access]),
            Mount(
                destination: "/sys/fs/cgroup", type: "cgroup", source: "cgroup",
                options: ["nosuid", "noexec", "nodev", "relatime", access]),
        ]
    }

    private var linux: JSONValue {
        let kinds = (sharesPIDNamespace ? [] : ["pid"]) + ["ipc", "uts", "mount", "cgroup"]
        var namespaces = kinds.map { JSONValue(["type": $0]) }
        switch network {
        case .host: break
        case .none: namespaces.append(JSONValue(["type": "network"]))
        case .own(let network, _), .confined(let network):
            namespaces.append(JSONValue(["type": "network", "path": network.path]))
        }
        // A rootless node applies limits itself, and the kernel already denies its steps access to devices.
        let isLimited = cgroup != nil && UserNamespace.current == nil
        let cgroup = JSONValue(isLimited ? ["cgroupsPath": cgroup, "resources": limits] : [:])
        let own = Set(devices.map(\.path))
        let nodes = (isInsecure ? HostDevice.all().filter { !own.contains($0.path) } : []) + devices
        let sandbox = JSONValue([
            "seccomp": seccomp.specification, "maskedPaths": Self.maskedPaths,
            "readonlyPaths": Self.readOnlyPaths,
        ])
        return JSONValue(["namespaces": namespaces]) + cgroup
            + JSONValue(omittingEmpty: ["devices": nodes.map(Self.json)])
            + (isInsecure ? JSONValue([:]) : sandbox)
    }

    private var limits: JSONValue {
        let rules = Self.devices + devices.filter { "bc".contains($0.type) }.map(Self.rule)
        let memory = JSONValue(omittingEmpty: ["limit": resources?.memory, "swap": resources?.memorySwap])
        let cpu = JSONValue(omittingEmpty: [
            "shares": resources?.cpuShares, "period": resources?.cpuPeriod, "quota": resources?.cpuQuota,
            "cpus": resources?.cpusetCpus, "mems": resources?.cpusetMems,
        ])
        return JSONValue([
            "devices": isInsecure ? [Self.allDevices] : rules, "memory": memory.members.isEmpty ? nil : memory,
            "cpu": cpu.members.isEmpty ? nil : cpu,
        ])
    }

    private static let allDevices = JSONValue(["allow": true, "access": "rwm"])

    private static let devices: [JSONValue] =
        [JSONValue(["allow": false, "access": "rwm"])]
        + DeviceRule.ofSteps.map { rule in
            JSONValue([
                "allow": true, "type": rule.type.rawValue, "major": rule.major, "minor": rule.minor,
                "access": rule.access,
            ])
        }

    private static func rule(_ device: HostDevice) -> JSONValue {
        JSONValue([
            "allow": true, "type": device.type, "major": device.major,
            "minor": device.minor, "access": device.access,
        ])
    }

    private static func json(_ hook: CDIContainerEdits.Hook) -> JSONValue {
        JSONValue(omittingEmpty: ["path": hook.path, "args": hook.arguments, "env": hook.environment])
            + JSONValue(["timeout": hook.timeout])
    }

    private static func json(_ mount: Mount) -> JSONValue {
        JSONValue([
            "destination": mount.destination, "type": mount.type, "source": mount.source,
            "options": mount.options,
        ])
    }

    private static func json(_ device: HostDevice) -> JSONValue {
        JSONValue([
            "path": device.path, "type": device.type, "major": device.major,
            "minor": device.minor, "fileMode": device.mode, "uid": device.uid,
            "gid": device.gid,
        ])
    }

    private static func json(_ limit: Pb_Ulimit) -> JSONValue {
        JSONValue([
            "type": "RLIMIT_" + limit.name.uppercased(), "hard": limit.hard,
            "soft": limit.soft,
        ])
    }
}
