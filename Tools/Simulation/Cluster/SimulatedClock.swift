internal import ClusterModel

/// A node's monotonic clock: it may run faster or slower than the simulation's time.
package struct SimulatedClock: Hashable, Sendable {
    private var origin = MonotonicInstant.zero
    private var shown = MonotonicInstant.zero
    /// Its seconds per second of simulated time.
    package private(set) var rate = 1.0

    /// Changes the rate from `now` on, without a jump.
    mutating func setRate(_ rate: Double, at now: MonotonicInstant) {
        shown = self[now]
        origin = now
        self.rate = rate
    }

    /// The clock's reading at a simulated instant.
    subscript(now: MonotonicInstant) -> MonotonicInstant {
        let passed = (now - origin).nanoseconds
        return shown + .nanoseconds(rate == 1 ? passed : Int64((Double(passed) * rate).rounded()))
    }

    /// Returns the simulated instant at which the clock reads `instant`.
    func instant(showing instant: MonotonicInstant) -> MonotonicInstant {
        let passed = (instant - shown).nanoseconds
        return origin + .nanoseconds(rate == 1 ? passed : Int64((Double(passed) / rate).rounded(.up)))
    }
}
