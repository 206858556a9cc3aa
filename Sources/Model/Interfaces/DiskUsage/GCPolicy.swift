package import ClusterModel

/// One garbage collection rule: the entries that may be evicted, and the space to reach.
///
/// The fields are those of BuildKit's GC policies.
package struct GCPolicy: Sendable, Hashable {
    /// An entry must match one of these filters; empty matches everything.
    package var filters: [String]
    /// Whether shared and internal entries may be evicted too.
    package var includesAll: Bool
    /// Entries used within this many nanoseconds are kept; 0 disables this.
    package var keepDuration: Int64
    /// Nothing is evicted while the total size is at most this.
    package var reservedBytes: Int64
    /// The limit of the total size; 0 for none.
    package var bytesMax: Int64
    /// The free disk space to maintain; 0 for none.
    package var freeBytesMin: Int64
    /// Only the entries of this scope and its descendants are evicted, and count towards the total size.
    package var scope = CacheScope.root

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

    /// Whether a cache of `total` bytes on a disk with `free` bytes meets the policy.
    ///
    /// A policy without any size is never satisfied: it evicts everything that matches.
    package func isSatisfied(total: Int64, free: Int64) -> Bool {
        let hasLimit = bytesMax > 0 || freeBytesMin > 0
        guard hasLimit || reservedBytes > 0 else { return false }
        if total <= reservedBytes { return true }
        guard hasLimit else { return false }
        return (bytesMax == 0 || total <= bytesMax) && (freeBytesMin == 0 || free >= freeBytesMin)
    }
}
