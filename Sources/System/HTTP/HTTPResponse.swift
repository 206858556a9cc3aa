internal import CCurl
internal import Glibc

/// An answer: its head, and a body that comes while it is read.
///
/// The transfer ends when the answer is released, whether its body was read or not.
package struct HTTPResponse: Sendable {
    /// The URL that answered, after redirects.
    package let url: String
    package let status: Int
    /// The server's words for the status; HTTP/2 has none.
    package let reason: String
    /// In the order of the answer.
    package let headers: [(name: String, value: String)]
    package let body: HTTPResponseBody

    /// The first value of a header.
    package func header(_ name: String) -> String? { values(of: name).first }

    package func values(of name: String) -> [String] {
        let name = name.lowercased()
        return headers.filter { $0.name.lowercased() == name }.map(\.value)
    }

    /// Why the same request may succeed later, with the delay of `Retry-After` (RFC 9110 §10.2.3); nil for a final status.
    package var retryReason: RetryReason? {
        guard status == 408 || status == 429 || status >= 500 && status != 501 && status != 505 else { return nil }
        guard let text = header("Retry-After") else { return .serverError(retryAfter: nil) }
        let seconds = Int(text) ?? curl_getdate(text, nil) - time(nil)
        return .serverError(retryAfter: seconds > 0 ? .seconds(seconds) : nil)
    }

    /// Reads a short body to its end, so that the connection can be reused.
    package func discard() async {
        var remaining = 64 << 10
        let pieces = body.makeAsyncIterator()
        while remaining > 0, let piece = try? await pieces.next() { remaining -= piece.count }
    }
}

/// A body in pieces, each once.
///
/// The sender waits while nobody reads.
package struct HTTPResponseBody: AsyncSequence, Sendable {
    package typealias Element = [UInt8]
    let owner: TransferOwner

    package struct Iterator: AsyncIteratorProtocol {
        let owner: TransferOwner
        package func next() async throws -> [UInt8]? { try await owner.next() }
    }

    package func makeAsyncIterator() -> Iterator { Iterator(owner: owner) }
}

/// Ends its transfer when nobody has the answer any more.
final class TransferOwner: Sendable {
    private let transfer: HTTPTransfer
    private let thread: CurlThread

    init(_ transfer: HTTPTransfer, on thread: CurlThread) {
        self.transfer = transfer
        self.thread = thread
    }

    deinit { thread.end(transfer) }

    func next() async throws -> [UInt8]? {
        try await withTaskCancellationHandler {
            try await transfer.nextPiece { [thread, transfer] in thread.resume(transfer) }
        } onCancel: {
            thread.end(transfer)
        }
    }
}
