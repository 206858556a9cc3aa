/// One rule of a collection: what may go, and when there is enough room.
///
/// Fields are those of BuildKit's policies.
package struct GCPolicy: Sendable, Hashable {
    /// Expressions of which one must match; none means everything.
    package var filters: [String]
    /// Whether shared and internal things may go too.
    package var includesAll: Bool
    /// What was used within this time stays, in nanoseconds; 0 is no such time.
    package var keepDuration: Int64
    /// Nothing goes while everything together has no more bytes than this.
    package var reservedBytes: Int64
    /// Bytes that everything together has at most; 0 is no limit.
    package var bytesMax: Int64
    /// Bytes that the disk has free at least; 0 is no limit.
    package var freeBytesMin: Int64

    package init(
        filters: [String] = [], includesAll: Bool = false, keepDuration: Int64 = 0, reservedBytes: Int64 = 0,
        bytesMax: Int64 = 0, freeBytesMin: Int64 = 0
    ) {
        self.filters = filters
        self.includesAll = includesAll
        self.keepDuration = keepDuration
        self.reservedBytes = reservedBytes
        self.bytesMax = bytesMax
        self.freeBytesMin = freeBytesMin
    }

    /// Whether a disk with `free` bytes, on which everything together has `total`, is as it should be.
    ///
    /// A policy without any number of bytes is never content: all that matches goes.
    package func isSatisfied(total: Int64, free: Int64) -> Bool {
        let hasLimit = bytesMax > 0 || freeBytesMin > 0
        guard hasLimit || reservedBytes > 0 else { return false }
        if total <= reservedBytes { return true }
        guard hasLimit else { return false }
        return (bytesMax == 0 || total <= bytesMax) && (freeBytesMin == 0 || free >= freeBytesMin)
    }
}
