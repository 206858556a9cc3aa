/// The steps that wait at a coordinator because no node can run them, by CPU architecture; part of its `LoadRecord`.
///
/// Counts are rounded down to the steps of `LogScale`.
package struct UnplacedSteps: Hashable, Sendable {
    /// The architectures that are counted, in the order of their bytes.
    package static let architectures = [
        "amd64", "arm64", "riscv64", "ppc64le", "ppc64", "s390x", "mips64le", "loong64",
    ]

    /// One byte of `LogScale` for each architecture.
    var bytes: UInt64 = 0

    /// Takes counts by architecture; other names than `architectures` are ignored.
    package init(_ counts: [String: Int] = [:]) {
        guard !counts.isEmpty else { return }
        for (index, name) in Self.architectures.enumerated() {
            bytes |= UInt64(LogScale.encode(UInt64(clamping: counts[name] ?? 0))) << (8 * index)
        }
    }

    package var isEmpty: Bool { bytes == 0 }

    /// The counts above zero, by architecture.
    package var counts: [String: Int] {
        var counts: [String: Int] = [:]
        for (index, name) in Self.architectures.enumerated() {
            let code = UInt8(truncatingIfNeeded: bytes >> (8 * index))
            if code > 0 { counts[name] = Int(LogScale.decode(code)) }
        }
        return counts
    }
}
