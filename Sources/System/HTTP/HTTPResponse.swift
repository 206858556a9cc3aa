internal import Admission
internal import CCurl
internal import Glibc

/// An HTTP response whose body is streamed.
///
/// Releasing the response cancels the transfer if the body has not been read to its end.
package struct HTTPResponse: Sendable {
    /// The final URL, after redirects.
    package let url: String
    package let status: Int
    /// The reason phrase; empty with HTTP/2.
    package let reason: String
    /// The headers in the order received.
    package let headers: [(name: String, value: String)]
    package let body: HTTPResponseBody

    /// Returns the first value of a header.
    package func header(_ name: String) -> String? { values(of: name).first }

    package func values(of name: String) -> [String] {
        let name = name.lowercased()
        return headers.filter { $0.name.lowercased() == name }.map(\.value)
    }

    /// Returns how many bytes of the body precede the requested `offset`; nil for an error, or if it starts later.
    ///
    /// A server may ignore a range, and rclone 1.73 sends one with status 200, so `Content-Range` decides.
    package func bytes(before offset: Int64) -> Int64? {
        guard status == 200 || status == 206 else { return nil }
        let stated = header("Content-Range").flatMap { Int64($0.dropFirst("bytes ".count).prefix { $0 != "-" }) }
        let start = stated ?? (status == 206 ? offset : 0)
        return start <= offset ? offset - start : nil
    }

    /// The reason to retry, with the delay of `Retry-After` (RFC 9110 §10.2.3); nil for a final status.
    package var retryReason: RetryReason? {
        guard status == 408 || status == 429 || status >= 500 && status != 501 && status != 505 else { return nil }
        guard let text = header("Retry-After") else { return .serverError(retryAfter: nil) }
        let seconds = Int(text) ?? curl_getdate(text, nil) - time(nil)
        return .serverError(retryAfter: seconds > 0 ? .seconds(seconds) : nil)
    }

    /// Reads the whole body, which counts as `DocumentMemory`; returns nil if it exceeds `bytesMax`.
    package func bytes(upTo bytesMax: Int) async throws -> [UInt8]? {
        var bytes: [UInt8] = []
        for try await piece in body {
            guard bytes.count + piece.count <= bytesMax else { return nil }
            try DocumentMemory.add(piece.count)
            bytes += piece
        }
        return bytes
    }

    /// Reads a short body to its end, so that the connection can be reused.
    package func discard() async {
        var remaining = 64 << 10
        while remaining > 0, let piece = try? await body.next() { remaining -= piece.count }
    }
}

/// A response body that can be iterated once; the download pauses while it is not being read.
///
/// Releasing it cancels its transfer.
package final class HTTPResponseBody: AsyncSequence, AsyncIteratorProtocol, Sendable {
    package typealias Element = [UInt8]

    private let transfer: HTTPTransfer
    private let thread: CurlThread

    init(_ transfer: HTTPTransfer, on thread: CurlThread) {
        self.transfer = transfer
        self.thread = thread
    }

    deinit { thread.end(transfer) }

    package func makeAsyncIterator() -> HTTPResponseBody { self }

    package func next() async throws -> [UInt8]? {
        try await withTaskCancellationHandler {
            try await transfer.nextPiece { [thread, transfer] in thread.resume(transfer) }
        } onCancel: {
            thread.end(transfer)
        }
    }
}
