internal import ClusterModel

/// Compares the wall clock with the monotonic clock, to detect jumps and follow drift.
struct ClockJumpDetector: Sendable {
    /// Smaller changes are not reported to the protocol; a hundredth of the default period moves no probe to another
    /// period.
    static let tolerance = Duration.milliseconds(10)
    /// The smallest change that counts as a jump; slewing by a time service never produces it.
    static let jump = Duration.seconds(1)
    /// The minimum time between readings; a jump is harmless, so noticing it is not urgent.
    static let interval = Duration.seconds(1)

    /// The new offset of the wall clock from the monotonic clock, and the size of the jump, if any.
    struct Change: Hashable, Sendable {
        var offset: Duration
        var jump: Duration?
    }

    private var offset: Duration?
    private var readAt: MonotonicInstant?

    /// Reads the wall clock and returns its change; nil if there is none to report.
    mutating func read(_ wall: @autoclosure () -> Duration, at now: MonotonicInstant) -> Change? {
        if let readAt, now - readAt < Self.interval { return nil }
        readAt = now
        let fresh = wall() - .nanoseconds(now.nanoseconds)
        guard let known = offset else {
            offset = fresh
            return Change(offset: fresh)
        }
        let step = fresh - known
        guard step >= Self.tolerance || step <= .zero - Self.tolerance else { return nil }
        offset = fresh
        guard step >= Self.jump || step <= .zero - Self.jump else { return Change(offset: fresh) }
        return Change(offset: fresh, jump: step)
    }
}

/// Detects that this machine may be a virtual machine that was restored from a snapshot.
///
/// A restored process would reuse the nonces of its links. The only sign is that the wall clock, once corrected, is ahead of the clock
/// that counts only while the machine runs (clock_gettime(2)). A suspend looks the same, but a false alarm then costs
/// nothing: peers considered the node gone anyway.
struct SnapshotRestoreDetector: Sendable {
    /// The smallest gap that counts.
    ///
    /// It exceeds a time service's steps, and the time until links break and members are declared dead.
    static let gapMin = Duration.seconds(30)
    /// The minimum time between readings.
    static let interval = Duration.seconds(1)

    /// The wall clock minus the clock that counts while the machine runs.
    private var offset: Duration?
    private var readAt: Duration?

    /// Returns how far the wall clock jumped ahead since the last reading, if that is at least `gapMin`.
    ///
    /// `awake` is the machine's running time from any origin.
    mutating func read(_ wall: @autoclosure () -> Duration, awake: Duration) -> Duration? {
        if let readAt, awake - readAt < Self.interval { return nil }
        readAt = awake
        let known = offset
        let fresh = wall() - awake
        offset = fresh
        guard let known, fresh - known >= Self.gapMin else { return nil }
        return fresh - known
    }
}
