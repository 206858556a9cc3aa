internal import DequeModule
internal import GRPCCore

/// What arrived on a call, in order.
enum ReceivedPart {
    case head(Metadata)
    /// A client's message may still be compressed until it is read.
    case message([UInt8], MessageEncoding)
    case status(Status, Metadata)
}

/// One call, from the first header to the last; its connection's lock guards every member.
// @unchecked: see above; `id` is written once, under that lock, before anybody else knows the call.
final class CallState: @unchecked Sendable {
    /// 0 until a client's call was opened.
    var id: Int32 = 0

    // What comes in.
    let messageBytesMax: Int
    var reader: MessageReader
    var received: Deque<ReceivedPart> = []
    /// Bytes that came and for which the stream's window was not opened again.
    var unacknowledgedBytes = 0
    /// Bytes that came and were not read.
    var unreadBytes = 0
    /// Nothing more comes: all is well, or why not.
    var end: Result<Void, RPCError>?
    var hasHead = false
    var readers = WaitList()

    // What goes out.
    var unsent = UnsentBytes()
    /// Nothing more is written.
    var isFinished = false
    var trailers: [HeaderField]?
    /// The session has taken the last byte.
    var hasSentAll = false
    /// The session asked for bytes when there were none.
    var isDeferred = false
    var writers = WaitList()

    /// The stream is gone: what is written goes nowhere.
    var isClosed = false
    /// Called once, outside the lock, when the client has gone before the answer was complete.
    var onCancel: (@Sendable () -> Void)?
    var isCancelled = false

    init(messageBytesMax: Int, encoding: MessageEncoding = .identity) {
        self.messageBytesMax = messageBytesMax
        reader = MessageReader(bytesMax: messageBytesMax, encoding: encoding)
    }

    /// The next part, or what there is instead.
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

/// Messages that wait to be sent, as one run of bytes.
struct UnsentBytes {
    /// Up to this size a message is copied behind its prefix, which saves a piece.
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

    /// Moves as much as fits into `room` and says how much that was.
    mutating func move(into room: UnsafeMutableRawBufferPointer) -> Int {
        var filled = 0
        while filled < room.count, let piece = pieces.first {
            let part = min(piece.count - sentOfFirst, room.count - filled)
            piece.withUnsafeBytes { bytes in
                UnsafeMutableRawBufferPointer(rebasing: room[filled..<filled + part])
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

/// Tasks that wait for one thing; whoever brings it about wakes them all, by `HTTP2Connection.wake`.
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

    /// Takes out one task, whose wait was cancelled.
    mutating func remove(_ id: UInt64) -> CheckedContinuation<Void, Never>? {
        guard let index = waiting.firstIndex(where: { $0.id == id }) else { return nil }
        return waiting.remove(at: index).continuation
    }

    /// Takes out all, to be resumed once no lock is held: a cancellation holds a lock of the runtime while it waits for the
    /// connection's, and whoever resumes the cancelled task needs that one.
    mutating func takeAll() -> [CheckedContinuation<Void, Never>] {
        defer { waiting = [] }
        return waiting.map(\.continuation)
    }
}
