package import Files

/// A response of an `HTTPServer`.
package struct HTTPServerResponse: Sendable {
    package enum Body: Sendable {
        case bytes([UInt8])
        /// A streamed body that ends when the closure returns; its task is cancelled if the client disconnects.
        case stream(@Sendable (ResponseStream) async throws -> Void)
        /// A range of a file, which is sent to its end even if the client's authorization ends meanwhile.
        case file(FileDescriptor, Range<Int64>, growing: ReadableEnd? = nil)
        /// The length of the body that a response to `HEAD` omits.
        case omitted(Int64)
    }

    /// Waits until a growing file has the start of a range, and returns the end of what may be sent.
    package typealias ReadableEnd = @Sendable (Range<Int64>) async throws -> Int64

    package var status: Int
    /// The headers; the server adds the length, `X-Content-Type-Options: nosniff` and a default `Cache-Control:
    /// no-store`.
    package var headers: [String: String]
    package var body: Body

    /// `type` is the `Content-Type`.
    package init(status: Int = 200, type: String, headers: [String: String] = [:], body: Body) {
        self.status = status
        self.headers = headers
        self.headers["Content-Type"] = type
        self.body = body
    }

    /// Returns a response with one line of plain text.
    package static func text(_ line: String, status: Int = 200) -> HTTPServerResponse {
        HTTPServerResponse(status: status, type: "text/plain; charset=utf-8", body: .bytes(Array((line + "\n").utf8)))
    }
}
