/// Room on a disk, as operators write it: a number of bytes, or a share of the whole disk.
package enum DiskSpace: Sendable, Hashable {
    case bytes(Int64)
    case percent(Int64)

    /// The bytes that it is on a disk of `total` bytes.
    package func bytes(of total: Int64) -> Int64 {
        switch self {
        case .bytes(let bytes): bytes
        // Divided first: a disk may be larger than a hundredth of the greatest number.
        case .percent(let share): total / 100 * share
        }
    }
}
