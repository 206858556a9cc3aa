package import ClusterModel

/// Whether a peer that owes an answer is giving it: neither silent for long, nor drop by drop.
package struct StallDetector: Sendable {
    package enum Progress: Sendable, Hashable {
        /// The peer serves others first: it lives, and nothing more is asked of it.
        case waiting
        /// Bytes, as they crossed the link, of an answer that is not whole yet.
        case part(bytes: Int)
        /// All of an answer.
        case answer
    }

    private let limits: TransferLimits
    private var lastProgress: MonotonicInstant
    private var periodStart: MonotonicInstant
    /// Of the answer that is under way.
    private var periodBytes = 0

    /// Begins when the peer is asked.
    package init(_ limits: TransferLimits, at now: MonotonicInstant) {
        precondition(limits.idleTimeout > .zero && limits.rateInterval > .zero, "transfer timeouts must be positive: \(limits)")
        self.limits = limits
        (lastProgress, periodStart) = (now, now)
    }

    package mutating func record(_ progress: Progress, at now: MonotonicInstant) {
        lastProgress = now
        switch progress {
        case .part(let bytes):
            precondition(bytes > 0, "a partial response has \(bytes) bytes")
            periodBytes += bytes
        case .waiting, .answer: (periodStart, periodBytes) = (now, 0)
        }
    }

    /// Whether the peer is to be given up; where a period is over, the next one begins.
    package mutating func isStalled(at now: MonotonicInstant) -> Bool {
        if now - lastProgress > limits.idleTimeout { return true }
        guard now - periodStart > limits.rateInterval else { return false }
        let isTooSlow = Double(periodBytes) < Double(limits.rateMin) * limits.rateInterval.inSeconds
        (periodStart, periodBytes) = (now, 0)
        return isTooSlow
    }

    /// Until then `isStalled` says no, unless it has said yes.
    package var nextCheck: MonotonicInstant { min(lastProgress + limits.idleTimeout, periodStart + limits.rateInterval) }
}
