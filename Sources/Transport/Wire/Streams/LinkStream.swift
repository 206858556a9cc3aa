internal import ClusterModel
internal import UVLoop

/// A stream over a peer link, whose operations run on the links' actor.
///
/// Releasing the last reference ends it: after `finish()` the sent messages still arrive, otherwise the peer sees a
/// reset.
final class LinkStream: PeerStream {
    private let links: PeerLinks
    /// Its key in `PeerLinks.streams`.
    let handle: UInt64
    let traceparent: String

    init(links: PeerLinks, handle: UInt64, traceparent: String) {
        self.links = links
        self.handle = handle
        self.traceparent = traceparent
    }

    deinit {
        links.onLoop { [handle] in
            guard let entry = $0.streams.removeValue(forKey: handle) else { return }
            entry.link.machine.streams.abandon(entry.id)
            entry.leaveLink(in: $0)
        }
    }

    func send(_ message: [UInt8]) async throws { try await send(message, in: links) }
    func receive() async throws -> [UInt8]? { try await receive(in: links) }
    func finish() async { await finish(in: links) }
    func linkRate() async -> LinkRate? { await linkRate(in: links) }

    func reset() {
        links.onLoop { [handle] in
            guard let entry = $0.streams[handle] else { return }
            entry.link.machine.streams.reset(entry.id)
            // Waiting tasks of this side get an error.
            $0.streams[handle]?.wakeReader()
            $0.streams[handle]?.wakeWriters()
            entry.leaveLink(in: $0)
        }
    }

    private func finish(in links: isolated PeerLinks) {
        guard let entry = links.streams[handle] else { return }
        entry.link.machine.streams.finish(entry.id)
        entry.link.pump(in: links)
    }

    private func linkRate(in links: isolated PeerLinks) -> LinkRate? {
        // The local rate limit has the same effect as a slow link.
        if let limiter = links.limiter { return LinkRate(bytesPerSecond: Double(limiter.rate), isLowerBound: false) }
        return links.streams[handle]?.link.connection?.deliveryRate.map {
            LinkRate(bytesPerSecond: $0.bytesPerSecond, isLowerBound: $0.isLowerBound)
        }
    }

    // MARK: Sending

    private func send(_ message: [UInt8], in links: isolated PeerLinks) async throws {
        guard message.count <= PeerStreamLimits.messageBytesMax else {
            throw WireError.messageTooLong(bytes: message.count, bytesMax: PeerStreamLimits.messageBytesMax)
        }
        while true {
            guard let entry = links.streams[handle] else { throw WireError.stopped }
            try Task.checkCancellation()
            if entry.link.failure != nil { throw entry.ended }
            if entry.link.machine.streams.hasCapacity(entry.id) {
                guard entry.link.machine.streams.send(message, on: entry.id) else { throw entry.ended }
                links.telemetry.counted.count(service: entry.service) { $0.bytesOut += UInt64(message.count) }
                return entry.link.pump(in: links)
            }
            try await wait(for: .capacity, in: links)
        }
    }

    // MARK: Receiving

    private func receive(in links: isolated PeerLinks) async throws -> [UInt8]? {
        while true {
            try Task.checkCancellation()
            guard let entry = links.streams[handle] else { throw WireError.stopped }
            switch entry.link.machine.streams.take(entry.id) {
            case .message(let bytes):
                links.telemetry.counted.count(service: entry.service) { $0.bytesIn += UInt64(bytes.count) }
                entry.link.pump(in: links)  // Credit may be due.
                return bytes
            case .end: return nil
            case .reset: throw entry.ended
            case .nothingYet: try await wait(for: .message, in: links)
            }
        }
    }

    // MARK: Waiting

    private enum Need { case capacity, message }

    private func wait(for need: Need, in links: isolated PeerLinks) async throws {
        let ticket = links.nextNumber()
        try await withTaskCancellationHandler {
            try await withCheckedThrowingContinuation { (continuation: CheckedContinuation<Void, any Error>) in
                guard !Task.isCancelled, let entry = links.streams[handle] else {
                    return continuation.resume(throwing: CancellationError())
                }
                switch need {
                case .capacity: links.streams[handle]?.writers.append((ticket, continuation))
                case .message where entry.reader == nil: links.streams[handle]?.reader = (ticket, continuation)
                case .message: continuation.resume(throwing: WireError.concurrentReceive(service: entry.service))
                }
            }
        } onCancel: {
            links.onLoop { [handle] in $0.streams[handle]?.cancel(ticket) }
        }
    }
}

/// A stream's link and the tasks that wait for the stream.
///
/// It is confined to the event loop's thread.
struct StreamEntry {
    let link: Link
    /// The stream's ID on the link.
    let id: UInt32
    let service: String
    var reader: (ticket: UInt64, continuation: CheckedContinuation<Void, any Error>)?
    var writers: [(ticket: UInt64, continuation: CheckedContinuation<Void, any Error>)] = []

    mutating func wakeReader() {
        reader?.continuation.resume()
        reader = nil
    }

    /// Wakes all writers, which check for room again.
    mutating func wakeWriters() {
        for writer in exchange(&writers, with: []) { writer.continuation.resume() }
    }

    /// Ends a wait with `CancellationError`; does nothing if its task was already woken.
    mutating func cancel(_ ticket: UInt64) {
        if let index = writers.firstIndex(where: { $0.ticket == ticket }) {
            writers.remove(at: index).continuation.resume(throwing: CancellationError())
        } else if reader?.ticket == ticket {
            reader.take()?.continuation.resume(throwing: CancellationError())
        }
    }

    /// The error for a stream that can no longer send or receive.
    var ended: WireError {
        if let failure = link.failure, !link.machine.streams.isResetByPeer(id) { return failure }
        guard let peer = link.peer else { return .stopped }
        return link.machine.streams.isReset(id)
            ? .streamReset(service: service, peer: peer) : .streamClosed(service: service, peer: peer)
    }

    /// Removes the stream from its link, which may become idle.
    func leaveLink(in links: isolated PeerLinks) {
        link.handles[id] = nil
        link.pump(in: links)
        guard link.handles.isEmpty, link.failure == nil else { return }
        link.idleSince = links.now
    }
}
