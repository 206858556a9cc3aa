internal import CSeccomp
internal import Files
internal import Glibc
internal import Interfaces
internal import Isolation

/// Detects when a step on a rootless node creates a device file or uses an unmapped ID.
///
/// Such a call would fail here. A step that ignores the failure, as `cp -a` and many scripts do, would produce
/// different files under the same cache key. A seccomp filter therefore intercepts the call. The node aborts the step
/// or, if no member has root, lets the call fail and marks the result (`Lineage.lacksRoot`).
struct PrivilegedCallMonitor: Sendable {
    let listener: SeccompListener
    private let namespace: UserNamespace

    /// Permanently installs the filter on the calling thread and all processes that it starts.
    init(in namespace: UserNamespace) throws(OperationError) {
        do { listener = try SeccompListener(installing: Self.program(idCount: UInt32(namespace.idCount))) } catch {
            throw .needsRoot(
                "a rootless node cannot monitor the system calls of steps (\(error)); "
                    + "its container must not intercept system calls")
        }
        self.namespace = namespace
    }

    /// Handles an intercepted call; returns why the step cannot run here, or nil if it continues.
    func unavailableReason(failedCalls: FailedRootCalls?, warn: (String) -> Void) -> String? {
        guard let call = listener.next() else { return nil }
        let status = (FileDescriptor.text(at: "/proc/\(call.pid)/status") ?? "").split(separator: "\n")
        if status.contains("CapEff:\t0000000000000000") {
            listener.fail(call, with: EPERM)
            return nil
        }
        let name = Self.calls.first { $0.architecture == call.architecture && $0.number == call.number }?.name ?? ""
        let program = status.first?.split(separator: "\t").last ?? "a program"
        let isDevice: Bool = name.hasPrefix("mknod")
        let reason: String =
            isDevice
            ? "\(program) creates a device file, which a rootless node cannot do"
            : "\(program) calls \(name) with an unmapped ID, and \(namespace.idLimitMessage)"
        guard let failedCalls else { return reason }
        if failedCalls.add() { warn(reason) }
        // The kernel's own answers in a user namespace.
        listener.fail(call, with: isDevice ? EPERM : EINVAL)
        return nil
    }

    // MARK: Seccomp filter

    private struct Call {
        var name: String
        var architecture: UInt32
        var number: Int32
        /// The positions of the ID arguments; for `mknod`, those of the mode and device.
        var arguments: [UInt32]
    }

    private static let watched: [(name: String, arguments: [UInt32])] = [
        ("mknod", [1, 2]), ("mknodat", [2, 3]), ("chown", [1, 2]), ("lchown", [1, 2]), ("fchown", [1, 2]),
        ("fchownat", [2, 3]), ("setuid", [0]), ("setgid", [0]), ("setreuid", [0, 1]), ("setregid", [0, 1]),
        ("setresuid", [0, 1, 2]), ("setresgid", [0, 1, 2]),
    ]

    private static let calls: [Call] = SeccompProfile.architectures.flatMap { architecture -> [Call] in
        let token = seccomp_arch_resolve_name(architecture)
        // The kernel distinguishes x32 from x86_64 only by the system call numbers.
        let reported = architecture == "x32" ? seccomp_arch_resolve_name("x86_64") : token
        return watched.compactMap { name, arguments in
            // Where both exist, the call without the suffix takes 16-bit IDs.
            let numbers = [
                seccomp_syscall_resolve_name_arch(token, name + "32"), seccomp_syscall_resolve_name_arch(token, name),
            ]
            return numbers.first { $0 >= 0 }.map {
                Call(name: name, architecture: reported, number: $0, arguments: arguments)
            }
        }
    }

    /// Encodes a little-endian `struct sock_filter`; jump offsets count the instructions that they skip.
    private static func instruction(_ code: UInt64, _ value: UInt32, yes: Int = 0, no: Int = 0) -> UInt64 {
        let jumps = UInt64(yes) << 16 | UInt64(no) << 24
        return code | jumps | UInt64(value) << 32
    }

    /// Classic BPF over `struct seccomp_data` (seccomp(2)); libseccomp cannot compare one argument twice.
    private static func program(idCount: UInt32) -> [UInt64] {
        let load: UInt64 = 0x20
        let mask: UInt64 = 0x54
        let equal: UInt64 = 0x15
        let atLeast: UInt64 = 0x35
        let end: UInt64 = 0x06
        let (allow, stop) = (instruction(end, 0x7FFF_0000), instruction(end, 0x7FC0_0000))
        func argument(_ position: UInt32) -> UInt64 { instruction(load, 16 + 8 * position) }
        var program: [UInt64] = []
        for call in calls {
            var body: [UInt64] = []
            if call.name.hasPrefix("mknod") {
                // Any user may create the character device 0:0, which is overlayfs' whiteout.
                body = [
                    argument(call.arguments[0]), instruction(mask, S_IFMT), instruction(equal, S_IFBLK, yes: 3),
                    instruction(equal, S_IFCHR, no: 3), argument(call.arguments[1]), instruction(equal, 0, yes: 1),
                    stop,
                ]
            } else {
                // The ID -1 means "unchanged".
                for position in call.arguments {
                    body += [
                        argument(position), instruction(equal, .max, yes: 2), instruction(atLeast, idCount, no: 1),
                        stop,
                    ]
                }
            }
            body.append(allow)
            program += [
                instruction(load, 4), instruction(equal, call.architecture, no: body.count + 2), instruction(load, 0),
                instruction(equal, UInt32(call.number), no: body.count),
            ]
            program += body
        }
        return program + [allow]
    }
}
