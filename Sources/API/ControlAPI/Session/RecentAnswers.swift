internal import ClusterModel
internal import Synchronization

/// A client's answers of the last seconds, by registry host; each question costs a round trip.
final class RecentAnswers<Value: Sendable>: Sendable {
    /// A credential helper may replace a password at any time.
    private static var lifetime: Duration { .seconds(5) }

    private let answers: Mutex<BoundedCache<String, (value: Value, expires: ContinuousClock.Instant)>> = Mutex(
        BoundedCache(capacity: 64))

    /// Returns the recent answer, or else that of `ask`.
    func answer(for host: String, ask: () async throws -> Value) async rethrows -> Value {
        if let known = answers.withLock({ $0[host] }), known.expires > .now { return known.value }
        let value: Value = try await ask()
        answers.withLock { $0[host] = (value, .now + Self.lifetime) }
        return value
    }
}
