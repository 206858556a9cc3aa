internal import ClusterModel
internal import DequeModule

/// One stream's state on a link.
struct MuxStream {
    let priority: StreamPriority
    /// The trace context of a stream that the peer opened.
    var traceparent = ""

    // Outbound.
    var queue = Deque<[UInt8]>()
    /// The bytes of the queue's first message that are already framed.
    var framed = 0
    /// Bytes in the queue that are not framed.
    var queuedBytes = 0
    var sendCredit = WireLimits.windowBytes
    var isFinishing = false
    var isFinishSent = false
    var isScheduled = false

    // Inbound.
    var partial: [UInt8] = []
    var partialCost = 0
    /// The remaining bytes of the current message, as its first frame announced; nil between messages.
    var partialRest: Int?
    var messages = Deque<(bytes: [UInt8], cost: Int)>()
    var messagesCost = 0
    var receiveCredit = WireLimits.windowBytes
    var owedCredit = 0
    var isCreditPending = false
    var isPeerFinished = false

    /// Whether the stream's user has released it, so that nothing reads.
    var isAbandoned = false
    /// Whether either side reset the stream or the link closed.
    var isReset = false
    /// Whether the peer reset the stream, regardless of the link's later state.
    var isResetByPeer = false

    /// The unframed bytes of the first message; nil if there is none or too little credit for a frame.
    var unframed: Int? {
        guard let message = queue.first else { return nil }
        let rest = message.count - framed
        // Very short frames would cost more than they carry.
        return min(rest, WireLimits.shortFrameBytes) + WireLimits.frameCost <= sendCredit ? rest : nil
    }

    var canSendFrame: Bool {
        guard !isReset else { return false }
        return unframed != nil || isFinishDue
    }

    var isFinishDue: Bool { isFinishing && !isFinishSent && queue.isEmpty && !isReset }

    /// The bytes buffered for the reader, plus those reserved for the rest of a message.
    var held: Int { messagesCost + partialCost + (partialRest ?? 0) }

    /// Discards all received data.
    mutating func dropReceived() {
        dropPartial()
        messages = Deque()
        messagesCost = 0
    }

    mutating func dropPartial() {
        partial = []
        partialCost = 0
        partialRest = nil
    }
}
