internal import ClusterModel
internal import Glibc
internal import Synchronization

/// Measures the speed of one CPU, so that nodes can recognise a much slower peer before it has run a step.
///
/// The durations of steps cannot tell that: steps with similar names differ more than machines do.
enum CPUSpeed {
    /// All rounds together take about a millisecond.
    private static let rounds: UInt64 = 8
    private static let numbersPerRound: UInt64 = 2_048

    private static let interval = Duration.seconds(2)
    private static let measurements = Mutex((best: 0.0, remaining: 16, due: ContinuousClock.now))

    /// The best of the first measurements, which are seconds apart.
    ///
    /// A single one can be half as high while another thread of the same core is busy.
    static var current: Double {
        measurements.withLock {
            if $0.remaining > 0, $0.due <= .now { $0 = (max($0.best, measure()), $0.remaining - 1, .now + interval) }
            return $0.best
        }
    }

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
