internal import ClusterModel

/// Compares the wall clock with the monotonic one: finds that it was set, and follows it as it drifts.
struct ClockJumpDetector: Sendable {
    /// The wall clock may differ so much from what it was without a word to the protocol: a hundredth of the usual
    /// period moves no probe to another period.
    static let tolerance = Duration.milliseconds(10)
    /// A step that no time service makes by slewing.
    static let jump = Duration.seconds(1)
    /// The clock is read at most so often: a jump is harmless, noticing it is no hurry.
    static let interval = Duration.seconds(1)

    /// The wall clock minus the monotonic one, and by how much it was set.
    struct Change: Hashable, Sendable {
        var offset: Duration
        var jump: Duration?
    }

    private(set) var jumps: UInt64 = 0
    private var offset: Duration?
    private var readAt: MonotonicInstant?

    /// What there is to say of the wall clock; nil when there is nothing new.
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
        jumps += 1
        return Change(offset: fresh, jump: step)
    }
}

/// Finds that this machine may have gone back to an earlier state: a virtual machine that a snapshot was restored of.
///
/// Its memory is what it was then, so that this process would seal under counters that it has used. Nothing inside says
/// so, but the wall clock, once it is right again, is ahead of the clock that counts only while the machine runs
/// (clock_gettime(2)). So it is after a suspend, where a gap this long costs nothing: for the others the node was gone.
struct SnapshotRestoreDetector: Sendable {
    /// A gap that is no time service's step, and longer than it takes until links break and members are given up.
    static let gapMin = Duration.seconds(30)
    /// The clocks are read at most so often.
    static let interval = Duration.seconds(1)

    /// The wall clock minus the clock that counts while the machine runs.
    private var offset: Duration?
    private var readAt: Duration?

    /// By how much the wall clock went ahead since the last reading, when that is a gap; nil otherwise.
    ///
    /// `awake` is how long the machine has run, from any beginning.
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
