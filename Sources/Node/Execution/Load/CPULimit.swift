internal import Glibc

/// The number of CPUs that this process can use.
package enum CPULimit {
    /// The least of the online CPUs, the affinity mask and the cgroups' CPU quotas, rounded up.
    package static let count = usable(online: sysconf(Int32(_SC_NPROCESSORS_ONLN)), KernelFile.content(of:))

    /// `content` returns the text of a file.
    static func usable(online: Int, _ content: (String) -> String?) -> Int {
        let mask = content("/proc/self/status")?.split(separator: "\n").first { $0.hasPrefix("Cpus_allowed:") }
        let allowed = mask.map { $0.drop { $0 != ":" }.compactMap(\.hexDigitValue).map(\.nonzeroBitCount).reduce(0, +) }
        return max(1, quotas(content).map { Int($0.rounded(.up)) }.reduce(min(online, allowed ?? online), min))
    }

    /// Returns the quotas of the enclosing cgroups, in CPUs.
    static func quotas(_ content: (String) -> String?) -> [Double] {
        let groups = MemoryCgroup.enclosing(cgroup: content("/proc/self/cgroup") ?? "", controller: "cpu")
        return groups.compactMap { group -> Double? in
            // "QUOTA PERIOD" in microseconds; without a limit the quota is "max" in v2 and -1 in v1.
            let files = group.isUnified ? ["cpu.max"] : ["cpu.cfs_quota_us", "cpu.cfs_period_us"]
            let texts = files.compactMap { content(group.directory + "/" + $0) }
            let numbers = texts.flatMap { $0.split(whereSeparator: \.isWhitespace) }.compactMap { Int($0) }
            guard numbers.count == 2, numbers[0] > 0, numbers[1] > 0 else { return nil }
            return Double(numbers[0]) / Double(numbers[1])
        }
    }
}
