internal import Glibc

/// Returns a simulation's fixed seeds, and four more from `PEERBUILD_TEST_SEED`.
///
/// `scripts/test` derives that from the commit's hash. Use it only for properties that hold for every seed.
package func withCommitSeeds(_ fixed: some Sequence<UInt64>) -> [UInt64] {
    let first = getenv("PEERBUILD_TEST_SEED").flatMap { UInt32(String(cString: $0)) }.map(UInt64.init)
    return Set(fixed).union(first.map { $0..<$0 + 4 } ?? 0..<0).sorted()
}
