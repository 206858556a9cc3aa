internal import ClusterModel

/// A stream of this node: which link it is on, and the tasks that wait for it.
///
/// Lives on the loop's thread.
struct StreamEntry {
    let link: Link
    /// The stream's number on the link.
    let id: UInt32
    let service: String
    let priority: StreamPriority
    var reader: (ticket: UInt64, continuation: CheckedContinuation<Void, any Error>)?
    var writers: [(ticket: UInt64, continuation: CheckedContinuation<Void, any Error>)] = []

    /// Wakes the reader.
    mutating func wakeReader() {
        reader?.continuation.resume()
        reader = nil
    }

    /// Wakes all writers; each looks for room again.
    mutating func wakeWriters() {
        let woken = writers
        writers = []
        for writer in woken { writer.continuation.resume() }
    }

    /// Ends a writer's wait with `CancellationError`; harmless when it was woken.
    mutating func cancelWriter(_ ticket: UInt64) {
        guard let index = writers.firstIndex(where: { $0.ticket == ticket }) else { return }
        writers.remove(at: index).continuation.resume(throwing: CancellationError())
    }

    /// Ends the reader's wait with `CancellationError`; harmless when it was woken.
    mutating func cancelReader(_ ticket: UInt64) {
        guard let waiting = reader, waiting.ticket == ticket else { return }
        reader = nil
        waiting.continuation.resume(throwing: CancellationError())
    }

    /// Why nothing more can be sent or received.
    var ended: WireError {
        if let failure = link.failure, !link.machine.streams.isResetByPeer(id) { return failure }
        guard let peer = link.peer else { return .stopped }
        return link.machine.streams.isReset(id)
            ? .streamReset(service: service, peer: peer) : .streamClosed(service: service, peer: peer)
    }

    /// Frees the stream's place on its link, which may have nothing to do then.
    func leaveLink(in links: isolated PeerLinks) {
        link.handles[id] = nil
        link.pump(in: links)
        guard link.handles.isEmpty, link.failure == nil else { return }
        link.idleSince = links.now
    }
}
