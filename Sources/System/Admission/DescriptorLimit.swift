internal import Glibc

/// The limit of open file descriptors of this process (`RLIMIT_NOFILE`).
package enum DescriptorLimit {
    /// Linux's default of `fs.nr_open`; some container runtimes set a hard limit of a billion.
    private static let raisedMax: rlim_t = 1 << 20
    private static let resource = __rlimit_resource_t(RLIMIT_NOFILE.rawValue)

    /// The soft limit.
    package static var current: Int {
        var limit = rlimit()
        return getrlimit(resource, &limit) == 0 ? Int(clamping: limit.rlim_cur) : Int(raisedMax)
    }

    /// Raises the soft limit to the hard one, as Go does for buildkitd.
    ///
    /// Child processes get the original limit back (`linux_spawn`).
    package static func raise() {
        var limit = rlimit()
        guard getrlimit(resource, &limit) == 0 else { return }
        limit.rlim_cur = max(limit.rlim_cur, min(limit.rlim_max, raisedMax))
        setrlimit(resource, &limit)
    }

    /// Returns `wanted`, capped at 1/`parts` of the limit, so that most descriptors remain available for builds.
    package static func share(_ wanted: Int, atMostOneIn parts: Int) -> Int { max(1, min(wanted, current / parts)) }
}
