internal import Synchronization

/// Sends concurrent HTTP requests with libcurl on a dedicated thread.
package final class HTTPClient: Sendable {
    private static let pieceBytes = 512 << 10
    /// The most variants that keep their thread and connections between uses.
    private static let variantsMax = 32

    private let thread: CurlThread
    private let limits: HTTPLimits
    private let environment: HTTPEnvironment
    /// The clients with other limits or users, the most recently requested one last; nil after `shutdown`.
    private let variants = Mutex<[(user: String, client: HTTPClient)]?>([])

    /// Starts the client's thread.
    package init(limits: HTTPLimits = HTTPLimits(), environment: HTTPEnvironment = .process) {
        self.limits = limits
        self.environment = environment
        thread = CurlThread(limits: limits, environment: environment)
    }

    deinit { thread.stop() }

    /// Cancels all transfers and closes all connections; later requests fail.
    package func shutdown() {
        thread.stop()
        for (_, client) in variants.withLock({ $0.take() ?? [] }) { client.shutdown() }
    }

    /// Returns the client for other limits or another user, which the caller must retain until it has read its responses.
    ///
    /// It has connections of its own: an address is checked only when a connection is opened, and a user's slow requests
    /// must not occupy the connections that others need to a host.
    package func with(_ limits: HTTPLimits, for user: String = "") -> HTTPClient {
        guard limits != self.limits || !user.isEmpty else { return self }
        return variants.withLock { variants in
            guard var known = variants else { return self }
            let index = known.firstIndex { $0.user == user && $0.client.limits == limits }
            let client =
                index.map { known.remove(at: $0).client } ?? HTTPClient(limits: limits, environment: environment)
            variants = known.suffix(Self.variantsMax - 1) + [(user, client)]
            return client
        }
    }

    /// Sends a request, follows redirects, and returns when the response headers have arrived.
    ///
    /// - Throws: `HTTPError`, an error from reading the request body, or `CancellationError`.
    package func send(_ request: HTTPRequest) async throws -> HTTPResponse {
        // libcurl does not follow redirects itself, because the proxy is chosen for each URL.
        var request = request
        for _ in 0...HTTPLimits.redirectsMax {
            let response = try await sendOnce(request)
            guard request.followsRedirects, let next = try request.redirected(by: response) else { return response }
            await response.discard()
            request = next
        }
        throw HTTPError(.request, "more than \(HTTPLimits.redirectsMax) redirects")
    }

    /// Sends the request that `make` returns, and a new one after each temporary failure while `backoff` allows.
    ///
    /// - Returns: the last response, whatever its status.
    package func send(retrying backoff: Backoff, _ make: () async throws -> HTTPRequest) async throws -> HTTPResponse {
        var backoff = backoff
        while true {
            let request = try await make()
            do {
                let response = try await send(request)
                guard try await backoff.wait(after: response.retryReason) else { return response }
            } catch let failure as HTTPError {
                guard try await backoff.wait(after: failure.retryReason) else { throw failure }
            }
        }
    }

    private func sendOnce(_ request: HTTPRequest) async throws -> HTTPResponse {
        try Task.checkCancellation()
        let transfer = HTTPTransfer(request)
        let responseBody = HTTPResponseBody(transfer, on: thread)
        let head = try await withTaskCancellationHandler {
            thread.start(transfer)
            guard let body = request.body else { return try await transfer.head() }
            async let fed: Void = feed(transfer, body)
            let head = try await transfer.head()
            await fed
            return head
        } onCancel: {
            thread.end(transfer)
        }
        return HTTPResponse(
            url: request.url, status: head.status, reason: head.reason, headers: head.headers, body: responseBody)
    }

    /// Supplies the request body as the connection consumes it, until the response arrives.
    private func feed(_ transfer: HTTPTransfer, _ body: HTTPBody) async {
        while let bodyRead = await transfer.nextBodyRead() {
            do {
                let count = Int(min(Int64(Self.pieceBytes), body.size - bodyRead.offset))
                let bytes = count > 0 ? try body.read(bodyRead.offset, count) : []
                guard count == 0 || !bytes.isEmpty else {
                    throw HTTPError(.request, "the request body ended after \(bodyRead.offset) of \(body.size) bytes")
                }
                transfer.supply(bytes, for: bodyRead)
                thread.resume(transfer)
            } catch {
                transfer.finish(.failure(error))
                thread.end(transfer)
                return
            }
        }
    }
}
