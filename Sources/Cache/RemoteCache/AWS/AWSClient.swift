internal import GoFormats
internal import HTTP
internal import Synchronization
internal import Tasks

/// Sends requests to an AWS service, and repeats those whose error code, signing time or keys call for it.
///
/// The codes are those of the AWS SDK for Go (`aws/retry`).
final class AWSClient: Sendable {
    struct Attempt: Sendable {
        let request: HTTPRequest
        /// The keys that signed it, if `credentials` supplied them.
        var keys: S3Options.Keys?
    }

    /// Creates a request for a Unix second of the server's clock.
    typealias Maker = @Sendable (_ time: Int64) async throws -> Attempt

    private static let transientCodes: Set<String> = [
        "RequestTimeout", "RequestTimeoutException", "Throttling", "ThrottlingException", "ThrottledException",
        "RequestThrottled", "RequestThrottledException", "TooManyRequestsException", "RequestLimitExceeded",
        "BandwidthLimitExceeded", "LimitExceededException", "SlowDown", "PriorRequestNotComplete",
        // STS could not get the keys of the token's issuer.
        "IDPCommunicationError", "InvalidIdentityToken",
    ]
    private static let skewCodes: Set<String> = [
        "RequestTimeTooSkewed", "SignatureDoesNotMatch", "InvalidSignatureException", "AuthFailure",
        "AccessDeniedException",
    ]
    private static let staleKeyCodes: Set<String> = [
        "ExpiredToken", "InvalidToken", "TokenRefreshRequired", "InvalidAccessKeyId", "SignatureDoesNotMatch",
    ]
    /// A smaller difference between the clocks does not explain a refusal.
    private static let skewSecondsMin: Int64 = 240

    let requests: BackendClient
    private let credentials: AWSCredentials?
    /// The server's clock minus this machine's, as of the last refusal that it explained.
    private let skewSeconds: Atomic<Int64> = Atomic(0)

    init(_ requests: BackendClient, credentials: AWSCredentials? = nil) {
        self.requests = requests
        self.credentials = credentials
    }

    /// Returns a response with its body unread; throws for an error status other than 404 and 416.
    func send(_ make: Maker) async throws -> HTTPResponse {
        try await send(make) { response in
            guard response.status < 400 || response.status == 404 || response.status == 416 else {
                throw Refusal(response: response, body: await requests.errorText(of: response))
            }
            return response
        }
    }

    /// Returns the response to a write; a copy and the end of an upload can fail after their status 200.
    func result(_ make: Maker) async throws -> (text: String, tag: String?) {
        try await send(make) { response in
            guard response.status == 200 else {
                throw Refusal(response: response, body: await requests.errorText(of: response))
            }
            let text: String = String(decoding: try await requests.body(of: response), as: UTF8.self)
            guard !text.contains("<Error>") else { throw Refusal(response: response, body: text) }
            return (text, response.header("ETag"))
        }
    }

    private struct Refusal: Error {
        let response: HTTPResponse
        let body: String

        /// The SDK counts an error inside a success as one of the server.
        var status: Int { response.status == 200 ? 500 : response.status }

        /// The response to `HEAD` has no body, so it may stand for any code.
        func mayBe(_ codes: Set<String>) -> Bool {
            guard let code: String = XMLElements(body.utf8)["Code"] else {
                return body.isEmpty && (status == 400 || status == 403)
            }
            return codes.contains(code)
        }
    }

    private func send<Value>(_ make: Maker, _ read: (HTTPResponse) async throws -> Value) async throws -> Value {
        var backoff: Backoff = requests.backoff
        var hasNewKeys: Bool = false
        while true {
            let skew: Int64 = skewSeconds.load(ordering: .relaxed)
            let attempt: Attempt = try await make(UnixTime.seconds + skew)
            var reason: RetryReason? = .serverError(retryAfter: nil)
            let failure: RemoteCacheError
            do {
                return try await read(requests.client.send(attempt.request))
            } catch let error as HTTPError {
                failure = .unreachable(error.description, backend: requests.backend)
                reason = error.retryReason
            } catch let error as RemoteCacheError where error.isTransient {
                failure = error
            } catch let refusal as Refusal {
                failure = requests.error(status: refusal.status, body: refusal.body)
                if let usual: RetryReason = refusal.response.retryReason {
                    reason = usual
                } else if !Self.isTransient(refusal), !correctsClock(after: refusal, skew: skew) {
                    // Only once, because STS has new keys for each call.
                    guard !hasNewKeys, refusal.mayBe(Self.staleKeyCodes), let keys: S3Options.Keys = attempt.keys,
                        await credentials?.replace(keys, at: UnixTime.seconds + skew) == true
                    else { throw failure }
                    hasNewKeys = true
                }
            }
            guard try await backoff.wait(after: reason) else { throw failure }
        }
    }

    private static func isTransient(_ refusal: Refusal) -> Bool {
        refusal.status == 500 || !refusal.body.isEmpty && refusal.mayBe(transientCodes)
    }

    /// Adopts the server's time if the request, which was signed with `skew`, was far from it.
    private func correctsClock(after refusal: Refusal, skew: Int64) -> Bool {
        guard refusal.mayBe(Self.skewCodes),
            let date: Timestamp = refusal.response.header("Date").flatMap(Timestamp.init(httpDate:))
        else { return false }
        let observed: Int64 = date.seconds - UnixTime.seconds
        guard abs(observed - skew) > Self.skewSecondsMin else { return false }
        skewSeconds.store(observed, ordering: .relaxed)
        return true
    }
}
