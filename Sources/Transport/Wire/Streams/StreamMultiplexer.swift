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
        streams[id] = MuxStream(priority: priority)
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
        streams.keys.sorted().flatMap { ended($0) }
    }

    mutating func ping(_ payload: UInt64) {
        enqueueControl(.ping, stream: 0, data: payload.bigEndianBytes)
    }

    mutating func goAway() { enqueueControl(.goAway, stream: 0) }

    // MARK: Incoming frames

    /// Handles the frames of a decrypted record, which come from an authenticated peer but are still validated.
    package mutating func receive(_ record: UnsafeRawBufferPointer) throws(LinkProtocolError) -> [Event] {
        var reader = FrameReader(record)
        var events: [Event] = []
        while let frame = try reader.next() { events += try receive(frame) }
        return events
    }

    private mutating func receive(_ frame: FrameReader.Frame) throws(LinkProtocolError) -> [Event] {
        let (id, data) = (frame.stream, frame.data)
        switch frame.type {
        case .open: return try peerOpened(id, data)
        case .data:
            guard data.count > FrameWriter.restBytes else { throw .violation("a part of \(data.count) bytes") }
            let rest = Int(FrameReader.number(data, at: 0, bytes: FrameWriter.restBytes))
            guard rest > 0 else { throw .violation("a part with nothing to follow") }
            let part = UnsafeRawBufferPointer(rebasing: data[FrameWriter.restBytes...])
            return try dataReceived(id, part, rest: rest)
        case .dataEnd: return try dataReceived(id, data, rest: 0)
        case .finish: return try peerFinished(id)
        case .reset:
            try checkKnown(id)
            streams[id]?.isResetByPeer = true
            return ended(id)
        case .credit: return try creditReceived(id, data)
        case .ping:
            guard data.count == 8 else { throw .violation("ping of \(data.count) bytes") }
            owedPong = [UInt8](data)
            return []  // `fill` sends the pong.
        case .pong: return []  // Any input counts as a sign of life.
        case .goAway: return [.goAway]
        }
    }

    private mutating func peerOpened(_ id: UInt32, _ data: UnsafeRawBufferPointer) throws(LinkProtocolError) -> [Event]
    {
        guard id % 2 != ownParity, id > lastPeer else { throw .violation("stream \(id) opened after \(lastPeer)") }
        guard let priority = data.first.flatMap(StreamPriority.init(rawValue:)) else {
            throw .violation("a stream of unknown priority")
        }
        let name = data.dropFirst().prefix { $0 != 0 }
        guard (1...WireLimits.serviceNameBytesMax).contains(name.count),
            let service = String(validating: name, as: UTF8.self)
        else { throw .violation("service name of \(name.count) bytes") }
        lastPeer = id
        // Twice the opener's limit: a stream lasts here until it is read, but there only until it is sent.
        guard streams.count - ownCount < WireLimits.streamsMax * 2 else {
            guard owedResets < WireLimits.owedResetsMax else { throw .violation("too many streams opened") }
            enqueueControl(.reset, stream: id)
            return []
        }
        streams[id] = MuxStream(priority: priority)
        streams[id]?.traceparent = String(
            decoding: data.dropFirst(name.count + 2).prefix(WireLimits.traceparentBytesMax), as: UTF8.self)
        return [.opened(stream: id, service: service, priority: priority)]
    }

    /// Handles a part of a message, of which `rest` bytes are still to come.
    private mutating func dataReceived(
        _ id: UInt32, _ data: UnsafeRawBufferPointer, rest: Int
    ) throws(LinkProtocolError) -> [Event] {
        try checkKnown(id)
        // Sent before the peer received the reset, if the stream is gone.
        guard var stream = streams.removeValue(forKey: id) else { return [] }
        let heldBefore = stream.held
        defer {
            held += stream.held - heldBefore
            streams[id] = stream
        }
        guard !stream.isPeerFinished else { throw .violation("data after the end of stream \(id)") }
        let cost = data.count + WireLimits.frameCost
        guard cost <= stream.receiveCredit else { throw .violation("stream \(id) sent beyond its window") }
        stream.receiveCredit -= cost
        guard !stream.isAbandoned, !stream.isReset else { return [] }
        if let promised = stream.partialRest {
            guard data.count + rest == promised else {
                throw .violation("\(data.count + rest) more bytes of a message instead of \(promised)")
            }
        } else {
            guard data.count + rest <= PeerStreamLimits.messageBytesMax else {
                throw .violation("message longer than \(PeerStreamLimits.messageBytesMax) bytes")
            }
            guard held + cost + rest <= WireLimits.linkBufferBytes else {
                throw .violation("more than \(WireLimits.linkBufferBytes) unread bytes")
            }
            stream.partial.reserveCapacity(data.count + rest)
        }
        stream.partial += data
        stream.partialCost += cost
        stream.partialRest = rest
        guard rest == 0 else { return [] }
        stream.messages.append((stream.partial, stream.partialCost))
        stream.messagesCost += stream.partialCost
        stream.dropPartial()
        return [.readable(stream: id)]
    }

    private mutating func peerFinished(_ id: UInt32) throws(LinkProtocolError) -> [Event] {
        try checkKnown(id)
        guard let stream = streams[id] else { return [] }
        guard stream.partialRest == nil, !stream.isPeerFinished else {
            throw .violation("stream \(id) ends inside a message")
        }
        streams[id]?.isPeerFinished = true
        return [.readable(stream: id)]
    }

    private mutating func creditReceived(
        _ id: UInt32, _ data: UnsafeRawBufferPointer
    ) throws(LinkProtocolError) -> [Event] {
        guard data.count == 4 else { throw .violation("credit of \(data.count) bytes") }
        let credit = FrameReader.number(data, at: 0, bytes: 4)
        try checkKnown(id)
        guard var stream = streams.removeValue(forKey: id) else { return [] }
        defer { streams[id] = stream }
        stream.sendCredit += Int(credit)
        guard stream.sendCredit <= WireLimits.windowBytes else { throw .violation("credit beyond the window") }
        schedule(&stream, id)
        return []
    }

    private func checkKnown(_ id: UInt32) throws(LinkProtocolError) {
        let isKnown = id != 0 && (id % 2 == ownParity ? id < nextOwn : id <= lastPeer)
        guard isKnown else { throw .violation("stream \(id) was never opened") }
    }

    // MARK: Outgoing frames

    /// Whether data is pending that only the rate limit delays.
    var isBulkWaiting: Bool { turns.isWaiting(allowsBulk: true) }

    /// Writes frames until `record` is full or nothing is pending: control frames first, then the streams in turn.
    ///
    /// Bulk frames are sent only while `bulkAllowance` is positive and are subtracted from it; the last one may
    /// overdraw it.
    package mutating func fill(_ record: inout FrameWriter, bulkAllowance: inout Int) -> [Event] {
        fillControl(&record)
        var events: [Event] = []
        while record.remainingBytes >= Self.dataFrameSpaceMin,
            let (id, priority) = turns.next(allowsBulk: bulkAllowance > 0)
        {
            guard var stream = streams.removeValue(forKey: id) else { continue }
            stream.isScheduled = false
            let queued = stream.queuedBytes
            appendFrame(of: &stream, id, to: &record)
            let sent = queued - stream.queuedBytes
            if priority.isBulk { bulkAllowance -= sent }
            if queued >= WireLimits.sendBufferBytes, stream.queuedBytes < WireLimits.sendBufferBytes {
                events.append(.writable(stream: id))
            }
            schedule(&stream, id)
            streams[id] = stream
            if stream.isAbandoned, stream.isFinishSent { reset(id) }
        }
        return events
    }

    /// The minimum room for a data frame; shorter frames would cost more than they carry.
    private static let dataFrameSpaceMin = FrameWriter.headerBytes + FrameWriter.restBytes + WireLimits.shortFrameBytes

    private mutating func fillControl(_ record: inout FrameWriter) {
        if let pong = owedPong {
            record.append(.pong, stream: 0, data: pong)
            owedPong = nil
        }
        while let frame = control.first, record.remainingBytes >= FrameWriter.headerBytes + frame.data.count {
            if frame.type == .reset { owedResets -= 1 }
            record.append(frame.type, stream: frame.stream, data: frame.data)
            _ = control.popFirst()
        }
        while record.remainingBytes >= FrameWriter.headerBytes + 4, let id = owedCredits.popFirst() {
            guard let owed = streams[id]?.owedCredit else { continue }
            streams[id]?.owedCredit = 0
            streams[id]?.isCreditPending = false
            streams[id]?.receiveCredit += owed
            record.append(.credit, stream: id, data: UInt32(owed).bigEndianBytes)
        }
    }

    private func appendFrame(of stream: inout MuxStream, _ id: UInt32, to record: inout FrameWriter) {
        if let unframed = stream.unframed, let message = stream.queue.first {
            let remainingBytes = record.remainingBytes - FrameWriter.headerBytes - FrameWriter.restBytes
            let bytes = min(
                unframed, WireLimits.frameDataBytesMax, remainingBytes, stream.sendCredit - WireLimits.frameCost)
            let end = stream.framed + bytes
            message.withUnsafeBytes {
                record.append(
                    part: UnsafeRawBufferPointer(rebasing: $0[stream.framed..<end]), rest: message.count - end,
                    stream: id)
            }
            let isLast = end == message.count
            stream.framed = isLast ? 0 : end
            stream.queuedBytes -= bytes
            stream.sendCredit -= bytes + WireLimits.frameCost
            if isLast { _ = stream.queue.popFirst() }
        } else if stream.isFinishDue {
            record.append(.finish, stream: id)
            stream.isFinishSent = true
        }
    }

    // MARK: Internal helpers

    /// Changes a stream and updates `held`.
    private mutating func change(_ id: UInt32, _ body: (inout MuxStream) -> Void) {
        guard var stream = streams.removeValue(forKey: id) else { return }
        held -= stream.held
        body(&stream)
        held += stream.held
        streams[id] = stream
    }

    private mutating func schedule(_ stream: inout MuxStream, _ id: UInt32) {
        guard !stream.isScheduled, stream.canSendFrame else { return }
        stream.isScheduled = true
        turns.append(id, stream.priority)
    }

    private mutating func enqueueControl(_ type: FrameType, stream: UInt32, data: [UInt8] = []) {
        control.append(ControlFrame(type: type, stream: stream, data: data))
        if type == .reset { owedResets += 1 }
    }

    /// Marks a stream as reset; if the peer had finished it, its messages can still be read.
    private mutating func ended(_ id: UInt32) -> [Event] {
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
    private mutating func remove(_ id: UInt32) {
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
