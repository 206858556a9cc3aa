internal import ClusterModel

/// The rate limit for bulk data.
///
/// A frame may overdraw the bucket, and the next one waits until the debt is paid.
struct TokenBucket {
    /// The bucket holds this much time's worth of bytes.
    ///
    /// Longer bursts would overflow the switch buffers that the limit protects.
    static let burst = Duration.milliseconds(50)
    /// The minimum number of bytes that is worth a wakeup.
    static let quantumBytes = 64 << 10

    /// In bytes per second.
    let rate: Int
    private let capacity: Int
    private var tokens: Int
    private var counted: ContinuousClock.Instant

    init(rate: Int, now: ContinuousClock.Instant) {
        precondition(rate > 0, "a rate of \(rate) bytes a second")
        self.rate = rate
        let saved = Int(Double(rate) * Double(Self.burst.components.attoseconds) / 1e18)
        capacity = max(Self.quantumBytes, saved)
        tokens = capacity
        counted = now
    }

    /// Refills the bucket and returns the bytes that may be sent now, which is negative while in debt.
    mutating func allowance(at now: ContinuousClock.Instant) -> Int {
        let seconds: Double = counted.duration(to: now).inSeconds
        let earned = Int(min(Double(capacity) * 2, seconds * Double(rate)))
        // Time too short to earn a token carries over.
        if earned > 0 {
            tokens = min(capacity, tokens + earned)
            counted = now
        }
        return tokens
    }

    /// Takes tokens for sent bytes, possibly going into debt.
    mutating func spend(_ bytes: Int) { tokens -= bytes }

    /// The time until `quantumBytes` may be sent.
    var pause: Duration {
        let missing = max(0, Self.quantumBytes - tokens)
        return .seconds(Double(missing) / Double(rate))
    }
}
