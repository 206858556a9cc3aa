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
    var windowDebt = 0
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
    var isStarved = false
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
