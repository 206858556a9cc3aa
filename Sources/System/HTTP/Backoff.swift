/// The reason why a failed request may succeed later.
package enum RetryReason: Sendable, Hashable {
    /// The server is busy or failed, or the connection broke; `retryAfter` is the delay that it asked for.
    case serverError(retryAfter: Duration?)
    /// The connection was refused, or there is no route.
    case unreachable
    /// The host name did not resolve.
    case unknownHost
    /// A timeout of `HTTPLimits` expired.
    case timeout
}

/// The retry schedule of one operation: exponential backoff that honours `Retry-After`.
package struct Backoff: Sendable {
    private static let delayMax = Duration.seconds(8)
    /// Rate limits commonly reset each minute, so `Retry-After` may exceed a shorter retry timeout up to this.
    private static let retryAfterMax = Duration.seconds(60)
    /// Each attempt that times out has already taken a whole timeout.
    private static let timeoutsMax = 2
    /// A name that does not resolve is usually mistyped.
    private static let lookupsMax = 3

    private let timeout: Duration
    private let attemptsMax: Int
    private var delay: Duration
    private var waited = Duration.zero
    private var failures: [RetryReason] = []

    /// Creates a schedule whose delays add up to `limits.retryTimeout`, with at most `attemptsMax` attempts.
    package init(_ limits: HTTPLimits, attemptsMax: Int = .max) {
        timeout = limits.retryTimeout
        delay = limits.retryDelay
        self.attemptsMax = attemptsMax
    }

    /// The delay before the next attempt; nil when the failure is final.
    package mutating func delay(after reason: RetryReason) -> Duration? {
        failures.append(reason)
        let count = failures.count { $0 == reason }
        // A quarter: a wrong port must not take the whole timeout to report.
        let remaining = (reason == .unreachable ? timeout / 4 : timeout) - waited
        guard remaining > .zero, failures.count < attemptsMax else { return nil }
        var next = min(delay, remaining)
        switch reason {
        case .timeout where count >= Self.timeoutsMax, .unknownHost where count >= Self.lookupsMax: return nil
        case .serverError(let requested?):
            guard waited + requested <= max(timeout, Self.retryAfterMax) else { return nil }
            next = max(next, requested)
        default: break
        }
        waited += next
        delay = min(delay * 2, Self.delayMax)
        return next
    }

    /// Sleeps until the next attempt is due; returns false immediately if the failure is final.
    ///
    /// `notice` receives `text` before and after a delay of a second or more.
    package mutating func wait(
        after reason: RetryReason?, text: String = "", notice: HTTPRequest.Notice? = nil
    ) async throws -> Bool {
        guard let reason, let delay = delay(after: reason) else { return false }
        let notice = delay >= .seconds(1) ? notice : nil
        notice?(text, false)
        defer { notice?(text, true) }
        try await Task.sleep(for: delay)
        return true
    }
}
