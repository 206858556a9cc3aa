/// The answer to a request.
package struct HTTPServerResponse: Sendable {
    /// The bytes behind the head.
    package enum Body: Sendable {
        case bytes([UInt8])
        /// Written bit by bit; the body ends when the closure does. Its task is cancelled when the client goes.
        case stream(@Sendable (ResponseStream) async throws -> Void)
    }

    package var status: Int
    /// The server adds the length, `X-Content-Type-Options: nosniff` and, if there is none, `Cache-Control: no-store`.
    package var headers: [String: String]
    package var body: Body

    /// `type` is the `Content-Type`.
    package init(status: Int = 200, type: String, headers: [String: String] = [:], body: Body) {
        self.status = status
        self.headers = headers
        self.headers["Content-Type"] = type
        self.body = body
    }

    /// One line of plain text.
    package static func text(_ line: String, status: Int = 200) -> HTTPServerResponse {
        HTTPServerResponse(status: status, type: "text/plain; charset=utf-8", body: .bytes(Array((line + "\n").utf8)))
    }
}
