/// Tells floods of cheap frames from what honest clients send.
///
/// Go's gRPC answers data with a PING whenever none is under way, and with window updates: so frames without content are
/// allowed in proportion to those with content, in either direction, beside a rate for keepalives. Resets are counted only
/// where the call had no answer yet, because that is how a client makes work for nothing (CVE-2023-44487).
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

    /// A frame with content came or went.
    mutating func usefulFrame() { idleFrames.add(Self.idleFramesPerUsefulOne) }

    /// A frame without content came; false when it is one too many.
    mutating func idleFrame(now: ContinuousClock.Instant) -> Bool { idleFrames.spend(now: now) }

    /// A call ended in order.
    mutating func callAnswered() { resets.add(1) }

    /// The client reset a call that had no answer yet; false when it is one too many.
    mutating func unansweredReset(now: ContinuousClock.Instant) -> Bool { resets.spend(now: now) }
}

/// A number of things that may be done at once, which grows again with time.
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
