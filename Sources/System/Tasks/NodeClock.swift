internal import Glibc

/// A node's source of time: the system's clocks in a real node, and a virtual clock in the build simulation.
package protocol NodeClock: Sendable {
    /// Monotonic time since an arbitrary origin.
    var elapsed: Duration { get }
    /// Wall-clock time in nanoseconds since 1970.
    var unixNanoseconds: Int64 { get }
    /// Suspends the task; throws `CancellationError` if it is cancelled.
    func sleep(for duration: Duration) async throws
}

/// The clocks of the operating system.
package struct SystemClock: NodeClock {
    private static let origin = ContinuousClock.now

    package init() {}

    package var elapsed: Duration { Self.origin.duration(to: .now) }

    package var unixNanoseconds: Int64 {
        var time = timespec()
        clock_gettime(CLOCK_REALTIME, &time)
        return Int64(time.tv_sec) * 1_000_000_000 + Int64(time.tv_nsec)
    }

    package func sleep(for duration: Duration) async throws { try await Task.sleep(for: duration) }
}
