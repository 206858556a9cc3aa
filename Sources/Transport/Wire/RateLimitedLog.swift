internal import ClusterModel
package import Logging

/// Limits logging to one line per cause and minute.
package struct RateLimitedLog<Cause: Hashable & Sendable>: Sendable {
    package static var interval: Duration { .seconds(60) }

    private var causes = BoundedCache<Cause, (loggedAt: ContinuousClock.Instant, silent: UInt64)>(capacity: 256)

    package init() {}

    /// Returns the number of suppressed lines if a line is due; otherwise counts this one as suppressed and returns
    /// nil.
    package mutating func due(_ cause: Cause, at now: ContinuousClock.Instant) -> UInt64? {
        guard let last = causes[cause], last.loggedAt.duration(to: now) < Self.interval else {
            let silent = causes[cause]?.silent ?? 0
            causes[cause] = (now, 0)
            return silent
        }
        causes[cause]?.silent += 1
        return nil
    }

    /// Logs a line unless its cause had one within the last minute; the next line reports how many were suppressed.
    package mutating func log(
        _ cause: Cause, to logger: Logger, _ level: Logger.Level, _ text: @autoclosure () -> String,
        _ metadata: @autoclosure () -> Logger.Metadata = [:], at now: ContinuousClock.Instant = .now
    ) {
        guard let suppressed = due(cause, at: now) else { return }
        let more = suppressed > 0 ? "; \(suppressed) more since the last such line" : ""
        logger.log(level: level, "\(text())\(more)", metadata: metadata())
    }
}
