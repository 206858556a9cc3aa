/// What nodes are asked about the things that they keep between builds.
package enum UsageRequest: Sendable, Hashable {
    /// To tell what matches one of the filters, or everything without any.
    case list(filters: [String])
    /// To remove what the policy lets go, and to tell what has gone.
    case prune(GCPolicy)
}

/// What one of the asked nodes says.
package enum UsageNews: Sendable, Hashable {
    /// A thing that it keeps, or has just removed.
    case record(CacheUsage)
    /// It has told everything.
    case done(DiskBytes)
    /// Why it has not.
    case failed(String)
    /// Why it was not asked.
    case absent(String)
}

/// The file system under a node's root directory; both are 0 when it cannot be measured.
package struct DiskBytes: Sendable, Hashable {
    package var free: Int64
    package var total: Int64

    package init(free: Int64 = 0, total: Int64 = 0) {
        self.free = free
        self.total = total
    }
}
