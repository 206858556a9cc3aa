internal import Admission
internal import DequeModule
internal import GRPCCore

/// A part received on a call.
enum ReceivedPart {
    case head(Metadata)
    /// A client's message stays compressed until it is read.
    case message([UInt8], MessageEncoding)
    case status(Status, Metadata)
}

/// The state of one call.
///
/// Its connection's lock guards every member.
// @unchecked: see above; `id` is written once, under that lock, before the call is shared.
final class CallState: @unchecked Sendable {
    /// 0 until a client call is opened.
    var id: Int32 = 0

    // Inbound state.
    let messageBytesMax: Int
    var reader: MessageReader
    var received: Deque<ReceivedPart> = []
    /// Received bytes that have not been returned to the stream's flow-control window.
    var unacknowledgedBytes = 0
    /// Received bytes that have not been read.
    var unreadBytes = 0
    /// The outcome, set once nothing more will arrive.
    var end: Result<Void, RPCError>?
    var hasHead = false
    var readers = WaitList()

    // Outbound state.
    var unsent = UnsentBytes()
    /// Whether the writer has finished.
    var isFinished = false
    var trailers: [HeaderField]?
    /// Whether the session has consumed the last byte.
    var hasSentAll = false
    /// Whether the session asked for bytes while none were queued.
    var isDeferred = false
    var writers = WaitList()

    /// Whether the stream is closed, so that writes are dropped.
    var isClosed = false
    /// Called once, outside the lock, if the client cancels or disconnects before the response is complete.
    var onCancel: (@Sendable () -> Void)?
    var isCancelled = false

    // Memory.
    /// The bytes of the call itself and of its headers.
    var fixedBytes = HTTP2Limits.callBytes
    /// The size of the last message that was read, which the reader may still hold.
    var lastReadBytes = 0
    private var charge: Charge?
    private var chargedBytes = 0

    init(messageBytesMax: Int, encoding: MessageEncoding = .identity) {
        self.messageBytesMax = messageBytesMax
        reader = MessageReader(bytesMax: messageBytesMax, encoding: encoding)
    }

    /// Charges the call's memory and `more` bytes to a share, until the next change or the end of its handler.
    func charge(to share: Share, adding more: Int = 0) throws(RPCError) {
        // In coarse steps, so that most frames leave the pool and its lock alone.
        let (step, messages) = (128 << 10, unreadBytes + lastReadBytes + unsent.count + more)
        let bytes = fixedBytes + (messages < HTTP2Limits.callBytes ? 0 : (messages / step + 1) * step)
        guard bytes != chargedBytes else { return }
        if charge == nil { charge = share.charge() }
        do throws(ShareExceeded) { try charge?.resize(to: bytes) } catch {
            throw RPCError(code: .resourceExhausted, message: error.description)
        }
        chargedBytes = bytes
    }

    /// Removes the next part, or reports why there is none.
    func take() -> Taken {
        guard let part = received.popFirst() else {
            switch end {
            case nil: return .nothingYet
            case .success: return .end
            case .failure(let error): return .failed(error)
            }
        }
        return .part(part)
    }

    enum Taken {
        case part(ReceivedPart)
        case nothingYet
        case end
        case failed(RPCError)
    }
}

/// A byte queue of the messages waiting to be sent.
struct UnsentBytes {
    /// Messages up to this size are copied into one chunk with their prefix.
    private static let joinedBytesMax = 16 << 10

    private var pieces: Deque<[UInt8]> = []
    private var sentOfFirst = 0
    private(set) var count = 0

    mutating func append(message: [UInt8]) {
        var piece = MessageReader.prefix(count: message.count)
        count += piece.count + message.count
        if message.count <= Self.joinedBytesMax {
            piece.reserveCapacity(piece.count + message.count)
            piece.append(contentsOf: message)
            pieces.append(piece)
        } else {
            pieces.append(piece)
            pieces.append(message)
        }
    }

    /// Moves as many bytes as fit into `room`, and returns their number.
    mutating func move(into destination: UnsafeMutableRawBufferPointer) -> Int {
        var filled = 0
        while filled < destination.count, let piece = pieces.first {
            let part = min(piece.count - sentOfFirst, destination.count - filled)
            piece.withUnsafeBytes { bytes in
                UnsafeMutableRawBufferPointer(rebasing: destination[filled..<filled + part])
                    .copyMemory(from: UnsafeRawBufferPointer(rebasing: bytes[sentOfFirst..<sentOfFirst + part]))
            }
            filled += part
            sentOfFirst += part
            if sentOfFirst == piece.count {
                pieces.removeFirst()
                sentOfFirst = 0
            }
        }
        count -= filled
        return filled
    }

    mutating func removeAll() { self = UnsentBytes() }
}

/// Tasks that wait for one condition.
///
/// `HTTP2Connection.wake` resumes them all.
struct WaitList {
    private var waiting: [(id: UInt64, continuation: CheckedContinuation<Void, Never>)] = []
    private var lastID: UInt64 = 0

    var isEmpty: Bool { waiting.isEmpty }

    mutating func add(_ continuation: CheckedContinuation<Void, Never>, id: UInt64) {
        waiting.append((id, continuation))
    }

    mutating func nextID() -> UInt64 {
        lastID += 1
        return lastID
    }

    /// Removes a task whose wait was cancelled.
    mutating func remove(_ id: UInt64) -> CheckedContinuation<Void, Never>? {
        guard let index = waiting.firstIndex(where: { $0.id == id }) else { return nil }
        return waiting.remove(at: index).continuation
    }

    /// Removes all tasks.
    ///
    /// Resume them only after releasing the connection's lock: a cancellation holds a runtime lock while it waits for
    /// the connection's, and resuming the cancelled task needs that runtime lock.
    mutating func takeAll() -> [CheckedContinuation<Void, Never>] {
        defer { waiting = [] }
        return waiting.map(\.continuation)
    }
}
