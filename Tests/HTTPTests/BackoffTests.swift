import HTTP
import RegistryFixtures
import Testing

@Suite struct BackoffTests {
    /// The delays, in seconds, until the schedule gives up on one kind of failure.
    private static func delays(_ reason: RetryReason, retry: Int = 30, attemptsMax: Int = .max) -> [Double] {
        var limits = HTTPLimits()
        limits.retryTimeout = .seconds(retry)
        var backoff = Backoff(limits, attemptsMax: attemptsMax)
        return Array(AnyIterator { backoff.delay(after: reason).map { $0 / .seconds(1) } }.prefix(100))
    }

    @Test func `delays double until they add up to the retry timeout`() {
        let failed = RetryReason.serverError(retryAfter: nil)
        #expect(Self.delays(failed) == [0.25, 0.5, 1, 2, 4, 8, 8, 6.25])
        #expect(Self.delays(failed, attemptsMax: 3) == [0.25, 0.5])
        #expect(Self.delays(failed, retry: 0).isEmpty)
    }

    @Test func `failures that are slow or probably permanent are retried less`() {
        #expect(Self.delays(.unreachable) == [0.25, 0.5, 1, 2, 3.75])
        #expect(Self.delays(.unknownHost) == [0.25, 0.5])
        #expect(Self.delays(.timeout) == [0.25])
    }

    @Test func `the delay that a server requests is honoured up to a minute or the retry timeout`() {
        #expect(Self.delays(.serverError(retryAfter: .seconds(20))) == [20, 20])
        #expect(Self.delays(.serverError(retryAfter: .seconds(60))) == [60])
        #expect(Self.delays(.serverError(retryAfter: .seconds(61))).isEmpty)
        #expect(Self.delays(.serverError(retryAfter: .seconds(200)), retry: 300) == [200])
    }

    @Test func `the retry reason follows the status and the Retry-After header`() async throws {
        let client = HTTPClient()
        func reason(_ status: Int, _ header: String) async throws -> RetryReason? {
            let server = try await LoopbackHTTPServer.start { _ in .init(status, headers: [("Retry-After", header)]) }
            let reason = try await client.send(HTTPRequest(url: "http://\(server.host)/")).retryReason
            try await server.stop()
            return reason
        }
        #expect(try await reason(429, "7") == .serverError(retryAfter: .seconds(7)))
        for header in ["-1", "soon", "Sun, 06 Nov 1994 08:49:37 GMT"] {
            #expect(try await reason(503, header) == .serverError(retryAfter: nil))
        }
        for status in [200, 404, 501] { #expect(try await reason(status, "1") == nil) }
        guard case .serverError(let delay?) = try await reason(503, "Sun, 06 Nov 2089 08:49:37 GMT") else {
            Issue.record("a date was not read")
            return
        }
        #expect(delay > .seconds(86_400))
    }
}
