import ClusterModel
import Testing

struct StepUsageTests {
    private static func run(
        seconds: Double = 10, cpu: Double = 10, wait: Double = 0, peak: Int64 = 10, limit: Int64? = nil,
        wasKilled: Bool = false
    ) -> StepUsage {
        var usage = StepUsage(seconds: seconds, cpuSeconds: cpu, peakBytes: peak)
        (usage.cpuWaitSeconds, usage.availableBytes) = (wait, 1_000)
        usage.markShortages(cpus: 4, limitBytes: limit, wasKilled: wasKilled)
        return usage
    }

    @Test func `a step is short of what it has nearly used up, waited for or was killed for`() {
        let runs = [
            Self.run(), Self.run(cpu: 38), Self.run(wait: 3), Self.run(seconds: 0.1, cpu: 0.4), Self.run(peak: 950),
            Self.run(peak: 95, limit: 100), Self.run(wasKilled: true),
        ]
        #expect(runs.map(\.shortages) == [[], ["cpu"], ["cpu"], [], ["memory"], ["memory"], ["memory"]])
    }

    @Test func `a step that ran twice has the CPU time of both runs, and the shortage of the first`() {
        let sum = Self.run(peak: 200).adding(Self.run(peak: 60, wasKilled: true))
        #expect(sum.cpuSeconds == 20 && sum.peakBytes == 200 && sum.oomKills == 1 && sum.shortages == ["memory"])
    }
}
