internal import CLinux
package import Files
internal import Synchronization

/// A rule of the device cgroup that allows access to device nodes.
///
/// Sources: OCI runtime spec, "Allowed Device list"; kernel documentation, cgroup-v1/devices and `linux/bpf.h`.
package struct DeviceRule: Equatable, Sendable {
    package enum NodeType: String, Sendable {
        case character = "c"
        case block = "b"
    }

    package var type: NodeType
    /// Nil matches any number.
    package var major: Int64?
    package var minor: Int64?
    /// A combination of `r` (read), `w` (write) and `m` (mknod).
    package var access = "rwm"

    /// The default rules: a step may create any device node, but open only harmless ones.
    ///
    /// These are null, zero, full, random, urandom, tty, ptmx and pseudo terminals. The console (5:1) is the host's.
    package static let ofSteps: [DeviceRule] =
        [DeviceRule(type: .character, access: "m"), DeviceRule(type: .block, access: "m")]
        + [3, 5, 7, 8, 9].map { DeviceRule(type: .character, major: 1, minor: $0) }
        + [0, 2].map { DeviceRule(type: .character, major: 5, minor: $0) }
        + [DeviceRule(type: .character, major: 136)]

    /// The rule in the format of `devices.allow` of cgroup v1.
    package var line: String {
        let numbers = [major, minor].map { $0.map(String.init) ?? "*" }
        return "\(type.rawValue) \(numbers[0]):\(numbers[1]) \(access)"
    }

    /// The rule as input for the eBPF program of cgroup v2.
    private var raw: linux_device_rule {
        var bits: UInt32 = 0
        for (letter, bit) in [("m", 1), ("r", 2), ("w", 4)] as [(Character, UInt32)] where access.contains(letter) {
            bits |= bit
        }
        return linux_device_rule(
            type: type == .block ? 1 : 2, access: bits, major: major ?? -1, minor: minor ?? -1)
    }

    /// The kernel verifies and compiles each program that is loaded, and all steps have the same rules.
    private static let lastProgram = Mutex<(rules: [DeviceRule], program: FileDescriptor)?>(nil)

    /// Restricts the processes of a v2 cgroup to the device access that `rules` allow, with an eBPF program.
    package static func enforce(_ rules: [DeviceRule], in cgroup: FileDescriptor) throws(SystemError) {
        let program = try lastProgram.withLock { last throws(SystemError) in
            if let last, last.rules == rules { return last.program }
            let program = try FileDescriptor.checked(linux_device_program(rules.map(\.raw), rules.count), "bpf", "")
            last = (rules, program)
            return program
        }
        let code = withExtendedLifetime(program) { linux_restrict_devices(cgroup.number, program.number) }
        guard code == 0 else { throw SystemError("bpf", code: -code) }
    }
}
