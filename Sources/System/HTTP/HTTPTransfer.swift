internal import Synchronization

/// The state of one request that its task and the `CurlThread` share.
final class HTTPTransfer: Sendable {
    /// The maximum number of buffered response bytes; the download pauses above it.
    static let bufferedMax = 1 << 20
    /// Consecutive chunks are merged up to this size.
    private static let pieceBytesMax = 256 << 10
    private static let noHeaders = HTTPError(.broken, "the response has no headers")

    struct Head: Sendable {
        var status: Int
        var reason: String
        var headers: [(name: String, value: String)] = []
    }

    /// A position in the request body to read from; `round` changes with each rewind.
    struct BodyRead: Sendable, Equatable {
        var offset: Int64
        var round: Int
    }

    private struct State {
        var head: Head?
        var headWaiter: CheckedContinuation<Head, any Error>?
        var pieces: [[UInt8]] = []
        var buffered = 0
        var pieceWaiter: CheckedContinuation<[UInt8]?, any Error>?
        var isReceivingPaused = false
        var outcome: Result<Void, any Error>?

        var outgoing: [UInt8] = []
        var outgoingStart = 0
        /// The position of the next read of the request body.
        var bodyRead = BodyRead(offset: 0, round: 0)
        var needsBodyRead = true
        var bodyReadWaiter: CheckedContinuation<BodyRead?, Never>?
        var isSendingPaused = false
    }

    let request: HTTPRequest
    private let state = Mutex(State())

    init(_ request: HTTPRequest) { self.request = request }

    var isOver: Bool { state.withLock { $0.outcome != nil } }

    // MARK: Called by the task

    func head() async throws -> Head {
        try await withCheckedThrowingContinuation { continuation in
            let known: Result<Head, any Error>? = state.withLock { state in
                if let head = state.head { return .success(head) }
                if let outcome = state.outcome { return outcome.flatMap { _ in .failure(Self.noHeaders) } }
                state.headWaiter = continuation
                return nil
            }
            if let known { continuation.resume(with: known) }
        }
    }

    /// Returns the next chunk of the response, or nil at its end; calls `resume` to continue a paused download.
    func nextPiece(resume: () -> Void) async throws -> [UInt8]? {
        let isDue = state.withLock { state in
            guard state.isReceivingPaused, state.buffered <= Self.bufferedMax / 2 else { return false }
            state.isReceivingPaused = false
            return true
        }
        if isDue { resume() }
        return try await withCheckedThrowingContinuation { continuation in
            let known: Result<[UInt8]?, any Error>? = state.withLock { state in
                if !state.pieces.isEmpty {
                    let piece = state.pieces.removeFirst()
                    state.buffered -= piece.count
                    return .success(piece)
                }
                if let outcome = state.outcome { return outcome.map { _ -> [UInt8]? in nil } }
                state.pieceWaiter = continuation
                return nil
            }
            if let known { continuation.resume(with: known) }
        }
    }

    /// Returns the next position of the request body to read, or nil if no more is needed.
    func nextBodyRead() async -> BodyRead? {
        await withCheckedContinuation { continuation in
            let known: BodyRead?? = state.withLock { state in
                if state.outcome != nil || state.head != nil { return .some(nil) }
                if state.needsBodyRead {
                    state.needsBodyRead = false
                    return state.bodyRead
                }
                state.bodyReadWaiter = continuation
                return nil
            }
            if let known { continuation.resume(returning: known) }
        }
    }

    func supply(_ bytes: [UInt8], for bodyRead: BodyRead) {
        state.withLock { state in
            guard state.bodyRead == bodyRead else { return }
            // These bytes also satisfy any read that was requested in the meantime.
            state.needsBodyRead = false
            state.outgoing = bytes
            state.outgoingStart = 0
            state.bodyRead.offset += Int64(bytes.count)
        }
    }

    // MARK: Called by the curl thread

    func received(_ head: Head) {
        let (reader, feeder) = state.withLock { state in
            state.head = head
            return (state.headWaiter.take(), state.bodyReadWaiter.take())
        }
        reader?.resume(returning: head)
        feeder?.resume(returning: nil)
    }

    /// Buffers response bytes; returns false if the download must pause until the reader catches up.
    func received(_ bytes: UnsafeRawBufferPointer) -> Bool {
        state.withLock { state in
            guard state.buffered < Self.bufferedMax else {
                state.isReceivingPaused = true
                return false
            }
            if let last = state.pieces.indices.last, state.pieces[last].count + bytes.count <= Self.pieceBytesMax {
                state.pieces[last].append(contentsOf: bytes)
            } else {
                var piece: [UInt8] = []
                piece.reserveCapacity(Self.pieceBytesMax)
                piece.append(contentsOf: bytes)
                state.pieces.append(piece)
            }
            state.buffered += bytes.count
            return true
        }
    }

    /// Passes a buffered chunk to the waiting reader.
    func flush() {
        let ready = state.withLock { state -> (CheckedContinuation<[UInt8]?, any Error>, [UInt8])? in
            guard !state.pieces.isEmpty, let reader = state.pieceWaiter.take() else { return nil }
            let piece = state.pieces.removeFirst()
            state.buffered -= piece.count
            return (reader, piece)
        }
        if let (reader, piece) = ready { reader.resume(returning: piece) }
    }

    /// Fills `buffer` from the request body; returns nil if the next bytes have not been read yet.
    func take(into buffer: UnsafeMutableRawBufferPointer) -> Int? {
        let (count, feeder) = state.withLock { state -> (Int?, (CheckedContinuation<BodyRead?, Never>, BodyRead)?) in
            let count = min(buffer.count, state.outgoing.count - state.outgoingStart)
            if count > 0 {
                state.outgoing.withUnsafeBytes {
                    buffer.copyMemory(from: UnsafeRawBufferPointer(rebasing: $0[state.outgoingStart...].prefix(count)))
                }
                state.outgoingStart += count
                return (count, nil)
            }
            guard state.bodyRead.offset < request.body?.size ?? 0 else { return (0, nil) }
            state.isSendingPaused = true
            guard let feeder = state.bodyReadWaiter.take() else {
                state.needsBodyRead = true
                return (nil, nil)
            }
            return (nil, (feeder, state.bodyRead))
        }
        if let (feeder, bodyRead) = feeder { feeder.resume(returning: bodyRead) }
        return count
    }

    /// Restarts the request body at `offset`, after a redirect or a broken connection.
    func rewind(to offset: Int64) {
        state.withLock { state in
            state.outgoing = []
            state.outgoingStart = 0
            state.bodyRead = BodyRead(offset: offset, round: state.bodyRead.round + 1)
        }
    }

    /// Whether the transfer is waiting for the response's reader or for the request body, rather than for the server.
    var isBlockedLocally: Bool {
        state.withLock { state in
            // The request body is no longer read once the response headers have arrived.
            state.isReceivingPaused
                || state.head == nil && state.isSendingPaused && state.outgoingStart == state.outgoing.count
        }
    }

    func sendingResumed() { state.withLock { $0.isSendingPaused = false } }

    /// Finishes the transfer; only the first call has an effect.
    ///
    /// Bytes that arrived before a failure can still be read.
    func finish(_ outcome: Result<Void, any Error>) {
        let waiting = state.withLock { state -> State? in
            guard state.outcome == nil else { return nil }
            state.outcome = outcome
            defer {
                state.headWaiter = nil
                state.pieceWaiter = nil
                state.bodyReadWaiter = nil
            }
            return state
        }
        guard let waiting else { return }
        waiting.bodyReadWaiter?.resume(returning: nil)
        waiting.headWaiter?.resume(with: outcome.flatMap { _ in .failure(Self.noHeaders) })
        waiting.pieceWaiter?.resume(with: outcome.map { _ -> [UInt8]? in nil })
    }
}
