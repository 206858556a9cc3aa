/// Detects floods of cheap frames.
///
/// Go's gRPC responds to data with window updates, and with a PING whenever none is outstanding. Frames without content
/// are therefore allowed in proportion to frames with content in either direction, plus a fixed rate for keepalives.
/// Only resets of unanswered calls count, since those make the server do useless work (CVE-2023-44487).
struct FloodGuard {
    static let idleFramesMax = 10_000.0
    static let idleFramesPerSecond = 100.0
    static let idleFramesPerUsefulOne = 8.0
    static let resetsMax = 1_000.0
    static let resetsPerSecond = 100.0

    private var idleFrames: FrameBudget
    private var resets: FrameBudget

    init(now: ContinuousClock.Instant) {
        idleFrames = FrameBudget(max: Self.idleFramesMax, perSecond: Self.idleFramesPerSecond, now: now)
        resets = FrameBudget(max: Self.resetsMax, perSecond: Self.resetsPerSecond, now: now)
    }

    /// Records a frame with content, sent or received.
    mutating func usefulFrame() { idleFrames.add(Self.idleFramesPerUsefulOne) }

    /// Records a received frame without content; returns false if it exceeds the budget.
    mutating func idleFrame(now: ContinuousClock.Instant) -> Bool { idleFrames.spend(now: now) }

    /// Records a call that ended normally.
    mutating func callAnswered() { resets.add(1) }

    /// Records the reset of an unanswered call; returns false if it exceeds the budget.
    mutating func unansweredReset(now: ContinuousClock.Instant) -> Bool { resets.spend(now: now) }
}

/// A token bucket that refills over time.
struct FrameBudget {
    private let max: Double
    private let perSecond: Double
    private var left: Double
    private var updated: ContinuousClock.Instant

    init(max: Double, perSecond: Double, now: ContinuousClock.Instant) {
        self.max = max
        self.perSecond = perSecond
        left = max
        updated = now
    }

    mutating func add(_ count: Double) { left = Swift.min(max, left + count) }

    mutating func spend(now: ContinuousClock.Instant) -> Bool {
        add((now - updated) / .seconds(1) * perSecond)
        updated = now
        guard left >= 1 else { return false }
        left -= 1
        return true
    }
}
