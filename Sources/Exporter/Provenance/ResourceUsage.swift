internal import ClusterModel
internal import GoFormats

/// BuildKit's `resourceUsage` of a step, with one sample from its end.
struct ResourceUsage: Sendable, Encodable {
    struct Sample: Sendable, Encodable {
        var timestamp: String
        var cpuStat: [String: Int64]
        var memoryStat: [String: Int64]
    }

    var samples: [Sample]
    /// The resources that the step was short of; a PeerBuild extension.
    var shortOf: [String]?

    /// `ended` is in nanoseconds since 1970.
    init(_ usage: StepUsage, ended: Int64) {
        let memory = ["peak": usage.peakBytes, "oomKillEvents": Int64(usage.oomKills)]
        samples = [
            Sample(
                timestamp: Timestamp(unixNanoseconds: ended).rfc3339FixedWidth,
                cpuStat: ["usageNanos": Int64(min(9e18, usage.cpuSeconds * 1e9))],
                memoryStat: memory.filter { $0.value > 0 })
        ]
        shortOf = usage.shortages.nonEmpty
    }
}
