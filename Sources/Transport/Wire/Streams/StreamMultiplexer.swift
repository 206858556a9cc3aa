package import ClusterModel
internal import DequeModule

/// Multiplexes the streams of one link, with flow control and priorities, and without I/O, clock or cipher.
///
/// Invariants: a stream buffers at most `WireLimits.windowBytes` of input, and a link at most
/// `WireLimits.linkBufferBytes` plus one frame.
package struct StreamMultiplexer {
    package enum Event: Equatable {
        case opened(stream: UInt32, service: String, priority: StreamPriority)
        /// A message, the end or a reset is available.
        case readable(stream: UInt32)
        /// There is room to send, or the stream has ended.
        case writable(stream: UInt32)
        case pinged
        case ponged
        case goAway
    }

    /// The result of a read.
    enum Taken: Equatable {
        case message([UInt8])
        case end
        case reset
        case nothingYet
    }

    enum OpenError: Error {
        case tooMany
    }

    /// A frame that bypasses scheduling and flow control and precedes all data.
    struct ControlFrame {
        let type: FrameType
        let stream: UInt32
        let data: [UInt8]
    }

    /// The parity of locally opened stream IDs; the dialer's are odd.
    let ownParity: UInt32
    var streams: [UInt32: MuxStream] = [:]
    var nextOwn: UInt32
    var lastPeer: UInt32 = 0
    var ownCount = 0
    var control = Deque<ControlFrame>()
    var owedCredits = Deque<UInt32>()
    var turns = StreamScheduler()
    /// The payload of the newest unanswered ping; one pong is enough.
    var owedPong: [UInt8]?
    var owedResets = 0
    /// The bytes that all streams buffer for their readers.
    private(set) var held = 0

    package init(isDialer: Bool) {
        ownParity = isDialer ? 1 : 0
        nextOwn = isDialer ? 1 : 2
    }

    /// The number of streams that are open or have unread data.
    var streamCount: Int { streams.count }
    func service(of stream: UInt32) -> String? { streams[stream]?.service }

    /// Whether the stream was reset by either side, or no longer exists.
    func isReset(_ id: UInt32) -> Bool { streams[id]?.isReset ?? true }

    /// Whether the peer reset the stream before the link ended.
    func isResetByPeer(_ id: UInt32) -> Bool { streams[id]?.isResetByPeer ?? false }

    // MARK: Local operations

    mutating func open(
        service: String, priority: StreamPriority = .control, traceparent: String = ""
    ) throws(OpenError) -> UInt32 {
        guard ownCount < WireLimits.streamsMax, nextOwn < UInt32.max - 2 else { throw .tooMany }
        let id = nextOwn
        nextOwn += 2
        ownCount += 1
        streams[id] = MuxStream(service: service, priority: priority)
        let context: [UInt8] = traceparent.isEmpty ? [] : [0] + traceparent.utf8.prefix(WireLimits.traceparentBytesMax)
        enqueueControl(.open, stream: id, data: [priority.rawValue] + Array(service.utf8) + context)
        return id
    }

    /// Whether `send` may be called now.
    ///
    /// It is true for an ended stream, whose `send` then fails.
    func hasCapacity(_ id: UInt32) -> Bool {
        guard let stream = streams[id], !stream.isReset else { return true }
        return stream.queuedBytes < WireLimits.sendBufferBytes
    }

    /// Queues a message; returns false if the stream has ended or this side has finished it.
    mutating func send(_ message: [UInt8], on id: UInt32) -> Bool {
        guard var stream = streams.removeValue(forKey: id) else { return false }
        defer { streams[id] = stream }
        guard !stream.isReset, !stream.isFinishing else { return false }
        stream.queue.append(message)
        stream.queuedBytes += message.count
        schedule(&stream, id)
        return true
    }

    mutating func finish(_ id: UInt32) {
        guard var stream = streams.removeValue(forKey: id) else { return }
        stream.isFinishing = true
        schedule(&stream, id)
        streams[id] = stream
    }

    mutating func reset(_ id: UInt32) {
        guard let stream = streams[id] else { return }
        let isOver = stream.isReset || (stream.isFinishSent && stream.isPeerFinished)
        if !isOver { enqueueControl(.reset, stream: id) }
        remove(id)
    }

    /// Releases a stream: after `finish` its queued messages are still sent, and its input is dropped.
    mutating func abandon(_ id: UInt32) {
        guard let stream = streams[id] else { return }
        guard stream.isFinishing, !stream.isReset, !stream.isFinishSent else { return reset(id) }
        change(id) {
            $0.isAbandoned = true
            $0.dropReceived()
        }
    }

    /// Removes and returns the next message for the stream's reader.
    mutating func take(_ id: UInt32) -> Taken {
        guard let next = streams[id]?.messages.popFirst() else {
            guard let stream = streams[id] else { return .reset }
            if stream.isPeerFinished { return .end }
            return stream.isReset ? .reset : .nothingYet
        }
        streams[id]?.messagesCost -= next.cost
        held -= next.cost
        owe(next.cost, id)
        return .message(next.bytes)
    }

    /// Ends all streams because the link has closed.
    ///
    /// The messages of a stream that the peer had finished can still be read.
    mutating func fail() -> [Event] {
        var events: [Event] = []
        for id in streams.keys.sorted() { events += ended(id) }
        return events
    }

    mutating func ping(_ payload: UInt64) {
        enqueueControl(.ping, stream: 0, data: payload.bigEndianBytes)
    }

    mutating func goAway() { enqueueControl(.goAway, stream: 0) }

    // MARK: Internal helpers

    /// Changes a stream and updates `held`.
    mutating func change(_ id: UInt32, _ body: (inout MuxStream) -> Void) {
        guard var stream = streams.removeValue(forKey: id) else { return }
        held -= stream.held
        body(&stream)
        held += stream.held
        streams[id] = stream
    }

    /// Adjusts `held` by `difference`.
    mutating func hold(_ difference: Int) { held += difference }

    mutating func schedule(_ stream: inout MuxStream, _ id: UInt32) {
        guard !stream.isScheduled, stream.canSendFrame else { return }
        stream.isScheduled = true
        turns.append(id, stream.priority)
    }

    mutating func enqueueControl(_ type: FrameType, stream: UInt32, data: [UInt8] = []) {
        control.append(ControlFrame(type: type, stream: stream, data: data))
        if type == .reset { owedResets += 1 }
    }

    /// Marks a stream as reset; if the peer had finished it, its messages can still be read.
    mutating func ended(_ id: UInt32) -> [Event] {
        guard let stream = streams[id], !stream.isReset else { return [] }
        if stream.isAbandoned {
            remove(id)
            return []
        }
        change(id) {
            $0.isReset = true
            $0.queue = Deque()
            $0.queuedBytes = 0
            if $0.isPeerFinished { $0.dropPartial() } else { $0.dropReceived() }
        }
        return [.readable(stream: id), .writable(stream: id)]
    }

    /// Removes a stream whose state its user no longer needs.
    mutating func remove(_ id: UInt32) {
        guard let stream = streams.removeValue(forKey: id) else { return }
        held -= stream.held
        if id % 2 == ownParity { ownCount -= 1 }
    }

    private mutating func owe(_ cost: Int, _ id: UInt32) {
        guard var stream = streams[id], !stream.isPeerFinished, !stream.isReset else { return }
        stream.owedCredit += cost
        if !stream.isCreditPending, stream.owedCredit >= WireLimits.windowBytes / 4 {
            stream.isCreditPending = true
            owedCredits.append(id)
        }
        streams[id] = stream
    }
}
