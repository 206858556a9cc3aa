internal import LLB

/// What a request allows its steps to use.
extension BuildOptions {
    /// Highest processor or memory node that may be named, as BuildKit has it.
    private static let setMemberMax = 8192

    private static let limitNames: Set<String> = [
        "core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss", "rtprio",
        "rttime", "sigpending", "stack",
    ]

    static func fault(_ message: String) -> DockerfileError { DockerfileError(.invalidAttribute, message) }

    static func list(_ text: String) -> [String] {
        text.split(separator: ",").map { String($0.trimmed) }.filter { !$0.isEmpty }
    }

    static func number(_ attributes: [String: String], _ key: String) throws(DockerfileError) -> Int64? {
        guard let text = attributes[key], !text.isEmpty else { return nil }
        guard let value = Int64(text) else { throw fault("invalid \(key) value: \(text): it is no whole number") }
        return value
    }

    /// `NAME=SOFT[:HARD]`, with -1 for no limit.
    static func ulimits(_ text: String) throws(DockerfileError) -> [Pb_Ulimit] {
        try list(text).map { (entry) throws(DockerfileError) in
            let parts = entry.split(separator: "=", maxSplits: 1).map(String.init)
            let values = parts.count == 2 ? parts[1].split(separator: ":").map { Int64($0) } : []
            guard (1...2).contains(values.count), let soft = values[0], let hard = values[values.count - 1] else {
                throw fault("invalid ulimit \(entry): expected name=soft[:hard]")
            }
            guard limitNames.contains(parts[0]) else {
                throw fault(
                    "invalid ulimit type: \(parts[0])" + GoText.hint(for: parts[0], among: limitNames.sorted()))
            }
            guard hard == -1 || (soft != -1 && soft <= hard) else {
                throw fault("invalid ulimit \(entry): the soft limit must be less than or equal to the hard limit")
            }
            var limit = Pb_Ulimit()
            limit.name = parts[0]
            limit.soft = soft
            limit.hard = hard
            return limit
        }
    }

    static func resources(_ attributes: [String: String]) throws(DockerfileError) -> Pb_LinuxResources? {
        var resources = Pb_LinuxResources()
        resources.memory = try positive(attributes, "memory")
        resources.memorySwap = try positive(attributes, "memswap", allowsUnlimited: true)
        resources.cpuShares = UInt64(try positive(attributes, "cpushares"))
        resources.cpuPeriod = UInt64(try positive(attributes, "cpuperiod"))
        resources.cpuQuota = try positive(attributes, "cpuquota")
        resources.cpusetCpus = try numberSet(attributes, "cpusetcpus")
        resources.cpusetMems = try numberSet(attributes, "cpusetmems")
        return resources == Pb_LinuxResources() ? nil : resources
    }

    /// A limit of nothing can't be meant; 0 is the absent one.
    private static func positive(
        _ attributes: [String: String], _ key: String, allowsUnlimited: Bool = false
    ) throws(DockerfileError) -> Int64 {
        guard let value = try number(attributes, key) else { return 0 }
        guard value > 0 || (allowsUnlimited && value == -1) else {
            throw fault("invalid \(key) value: \(value): must be \(allowsUnlimited ? "-1 (unlimited) or " : "")> 0")
        }
        return value
    }

    /// Numbers and ranges, `0-3,5`.
    private static func numberSet(_ attributes: [String: String], _ key: String) throws(DockerfileError) -> String {
        let text = attributes[key] ?? ""
        for part in list(text) {
            let ends = part.split(separator: "-", omittingEmptySubsequences: false).map { Int(String($0.trimmed)) }
            guard (1...2).contains(ends.count), let low = ends[0], let high = ends[ends.count - 1], low >= 0,
                low <= high, high <= setMemberMax
            else { throw fault("invalid \(key) value: \(text): invalid cpuset element \(GoText.quoted(part))") }
        }
        return text
    }
}
