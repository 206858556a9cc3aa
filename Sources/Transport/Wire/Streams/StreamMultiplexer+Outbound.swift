internal import ClusterModel
internal import DequeModule

/// Produces outgoing frames.
extension StreamMultiplexer {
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
            finishIfAbandoned(id)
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

    private mutating func finishIfAbandoned(_ id: UInt32) {
        guard let stream = streams[id], stream.isAbandoned, stream.isFinishSent else { return }
        if !stream.isPeerFinished { enqueueControl(.reset, stream: id) }
        remove(id)
    }
}
