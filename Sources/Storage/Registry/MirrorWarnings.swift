internal import Synchronization

/// Limits how often the node's log reports a failing mirror, which every request of every pull would meet.
final class MirrorWarnings: Sendable {
    private static let interval: Duration = .seconds(300)

    /// By host; only the node's configuration names mirrors.
    private let last: Mutex<[String: ContinuousClock.Instant]> = Mutex([:])

    /// Returns whether to report a failure, and if so records that.
    func isDue(for host: String, at now: ContinuousClock.Instant) -> Bool {
        last.withLock { last in
            guard last[host].map({ now - $0 >= Self.interval }) ?? true else { return false }
            last[host] = now
            return true
        }
    }
}
