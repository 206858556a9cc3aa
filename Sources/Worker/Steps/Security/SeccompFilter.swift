internal import CSeccomp
internal import Files
internal import Foundation
internal import Glibc
internal import Processes

/// The `SeccompProfile` compiled to BPF once for all steps of a node.
///
/// Compiling takes longer than the rest of crun's container start, and crun before 1.9 does it for every container.
/// crun therefore gets the program in an annotation. Other runtimes compile the equivalent profile in the runtime spec.
enum SeccompFilter {
    /// The annotation that passes the program to crun, as base64 of `struct sock_filter` items (crun(1)).
    static let annotation = "run.oci.seccomp_bpf_data"

    /// BPF programs have at most 4,096 instructions of 8 bytes (BPF_MAXINSNS).
    private static let programBytesMax = 4_096 * 8

    /// The program in base64; nil if libseccomp fails, so that the runtime compiles the profile and reports the error.
    static func encodedProgram(of profile: SeccompProfile) -> String? { profile == .untrusted ? untrusted : standard }

    private static let standard = program(of: .standard).map { Data($0).base64EncodedString() }
    private static let untrusted = program(of: .untrusted).map { Data($0).base64EncodedString() }

    private static func program(of profile: SeccompProfile) -> [UInt8]? {
        guard let context = seccomp_init(code(of: SeccompProfile.defaultAction)) else { return nil }
        defer { seccomp_release(context) }
        for name in SeccompProfile.architectures {
            let result = seccomp_arch_add(context, seccomp_arch_resolve_name(name))
            guard result == 0 || result == -EEXIST else { return nil }
        }
        for rule in profile.rules {
            var arguments = rule.condition.map { [argument($0.comparison, $0.value)] } ?? []
            for call in rule.calls {
                let number = seccomp_syscall_resolve_name(call)
                // libseccomp is older than this call, so `newerCalls` covers it.
                if number == unknownCall { continue }
                let result = seccomp_rule_add_array(
                    context, code(of: rule.action), number, UInt32(arguments.count), &arguments)
                guard result == 0 else { return nil }
            }
        }
        return exported(context).map { newerCalls + $0 }
    }

    /// The instructions that answer ENOSYS to calls above the last one that libseccomp knows, as runc does.
    ///
    /// Programs fall back to an older call only on ENOSYS. From 424 on, new calls have one number on all architectures.
    private static var newerCalls: [UInt8] {
        let last: Int32? = (424..<x32Calls.lowerBound).last { number in
            let name: UnsafeMutablePointer<CChar>? = seccomp_syscall_resolve_num_arch(seccomp_arch_native(), number)
            defer { free(name) }
            return name != nil
        }
        // `struct sock_filter`: the operation, the instructions to skip if true and if false, and the operand.
        func instruction(_ code: UInt8, _ operand: UInt32, skip: (UInt8, UInt8) = (0, 0)) -> [UInt8] {
            [code, 0, skip.0, skip.1] + withUnsafeBytes(of: operand) { Array($0) }
        }
        let (load, and, ifAtLeast, finish): (UInt8, UInt8, UInt8, UInt8) = (0x20, 0x54, 0x35, 0x06)
        let instructions: [[UInt8]] = [
            instruction(load, 0),
            instruction(and, ~x32Bit),
            instruction(ifAtLeast, UInt32(last ?? 423) + 1, skip: (0, 4)),
            instruction(ifAtLeast, UInt32(x32Calls.lowerBound), skip: (0, 2)),
            instruction(ifAtLeast, UInt32(x32Calls.upperBound), skip: (0, 2)),
            instruction(ifAtLeast, firstPrivateARMCall, skip: (1, 0)),
            instruction(finish, code(of: SeccompProfile.notImplemented)),
        ]
        return instructions.flatMap(\.self)
    }

    /// The numbers that only x32 has, and the bit that marks all its calls.
    private static let x32Calls: Range<Int32> = 512..<548
    private static let x32Bit: UInt32 = 0x4000_0000
    /// __ARM_NR_BASE, above which are calls such as `set_tls`.
    private static let firstPrivateARMCall: UInt32 = 0x000F_0000

    private static func exported(_ context: scmp_filter_ctx) -> [UInt8]? {
        // The largest program fits into a pipe's buffer, so the write cannot block.
        guard let pipe = try? Processes.Pipe(), seccomp_export_bpf(context, pipe.writing.number) == 0 else {
            return nil
        }
        // One read gets all of it. The end of the file may come late, because a starting child inherits the write end.
        var program = [UInt8](repeating: 0, count: programBytesMax + 1)
        let count = try? program.withUnsafeMutableBytes { try pipe.reading.read(into: $0, name: "the seccomp program") }
        guard let count, count <= programBytesMax else { return nil }
        return Array(program[..<count])
    }

    /// __NR_SCMP_ERROR of seccomp.h.
    private static let unknownCall: Int32 = -1
    /// SCMP_ACT_ERRNO of seccomp.h, without its errno.
    private static let errnoAction: UInt32 = 0x0005_0000

    private static func code(of action: SeccompProfile.Action) -> UInt32 {
        switch action {
        case .allow: SCMP_ACT_ALLOW
        case .errno(let number): errnoAction | UInt32(number)
        }
    }

    private static func argument(_ comparison: SeccompProfile.Comparison, _ value: UInt64) -> scmp_arg_cmp {
        switch comparison {
        case .equal: scmp_arg_cmp(arg: 0, op: SCMP_CMP_EQ, datum_a: value, datum_b: 0)
        case .less: scmp_arg_cmp(arg: 0, op: SCMP_CMP_LT, datum_a: value, datum_b: 0)
        case .disjoint: scmp_arg_cmp(arg: 0, op: SCMP_CMP_MASKED_EQ, datum_a: value, datum_b: 0)
        }
    }
}
