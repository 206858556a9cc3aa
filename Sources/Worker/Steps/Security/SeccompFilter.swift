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
                // libseccomp is older than this call, which stays forbidden, as with a runtime that does not know it.
                if number == unknownCall { continue }
                let result = seccomp_rule_add_array(
                    context, code(of: rule.action), number, UInt32(arguments.count), &arguments)
                guard result == 0 else { return nil }
            }
        }
        return exported(context)
    }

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
