internal import ClusterModel
internal import Glibc

/// Measures the speed of one CPU, so that nodes can recognise a much slower peer before it has run a step.
///
/// The durations of steps cannot tell that: steps with similar names differ more than machines do.
enum CPUSpeed {
    /// All rounds together take about a millisecond.
    private static let rounds: UInt64 = 8
    private static let numbersPerRound: UInt64 = 2_048

    /// Returns the numbers sorted per second of CPU time in the best round, reduced by a quota of less than one CPU.
    static func measure() -> Double {
        var best = Double.infinity
        for round in 0..<rounds {
            // New numbers in each round, or the branch predictor would learn them.
            var numbers = (0..<numbersPerRound).map { SplitMix64.mix(round << 32 | $0) }
            let start = threadSeconds()
            numbers.sort()
            let seconds = threadSeconds() - start
            // Using the result keeps the optimizer from removing the work.
            if seconds > 0, numbers[0] <= numbers[1] { best = min(best, seconds) }
        }
        return Double(numbersPerRound) / best * CPULimit.quotas(KernelFile.content(of:)).reduce(1, min)
    }

    private static func threadSeconds() -> Double {
        var time = timespec()
        clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time)
        return Double(time.tv_sec) + Double(time.tv_nsec) / 1e9
    }
}
