internal import Protos
internal import GRPCCore
internal import GRPCTransport
internal import Tasks

/// How a client is found to hang: it is pinged through its session, as BuildKit does it and with BuildKit's times.
struct SessionHealth: Sendable {
    /// The header by which a client asks for a shorter limit, in milliseconds; at least a second.
    static let header = "x-buildkit-session-health-custom-timeout"
    private static let shortestLimit = Duration.seconds(1)

    var interval = Duration.seconds(5)
    /// How long an answer may take; a slow link may make it slow, so it grows with the answers before.
    var limit = Duration.seconds(15)
    /// Pings in a row without an answer.
    var failuresMax = 2

    init(metadata: Metadata = [:]) {
        guard let text = metadata[stringValues: Self.header].first(where: { _ in true }),
            let milliseconds = Int64(text), milliseconds > 0
        else { return }
        limit = max(.milliseconds(milliseconds), Self.shortestLimit)
        interval = limit
        failuresMax = 1
    }

    /// Pings until the client is found to hang; returns for how long it did not answer.
    func watch(_ session: TunneledSession) async throws -> Duration {
        let clock = ContinuousClock()
        var failures = 0
        var latest = Duration.zero
        var lastAnswer = clock.now
        while failures < failuresMax {
            try await clock.sleep(for: interval)
            let start = clock.now
            if try await answers(session, within: max(limit, latest * 3 / 2)) {
                failures = 0
                lastAnswer = clock.now
            } else {
                failures += 1
            }
            latest = clock.now - start
        }
        return clock.now - lastAnswer
    }

    /// Whether the client says anything; that it does not know the question is an answer too, and a broken connection ends
    /// the session by itself.
    private func answers(_ session: TunneledSession, within limit: Duration) async throws -> Bool {
        let answer: Void? = try await withTimeout(limit) {
            do {
                let _: Grpc_Health_V1_HealthCheckResponse = try await session.call(
                    Grpc_Health_V1_Health.Method.Check.descriptor, Grpc_Health_V1_HealthCheckRequest())
            } catch is CancellationError {
                throw CancellationError()
            } catch {}
        }
        try Task.checkCancellation()
        return answer != nil
    }
}
