internal import ClusterModel
internal import Logging
internal import UVLoop

/// Gives the streams that peers open to this node's handler: control at once, content a bounded number at a time.
///
/// Peers are told of streams that have to wait, so that they know that this node lives. Lives on the loop's thread.
final class StreamServer {
    /// Without one, streams of peers are reset.
    var handler: PeerLinks.Handler?
    var waitingMessage: PeerLinks.WaitingMessage?
    /// Fires `pulse`.
    var pulseTimer: LoopTimer?
    private var isPulsing = false
    private var slots: ServingSlots
    private var unserved: [UInt64: UnservedStream] = [:]
    /// Handlers at work, so that the node's end can wait for them.
    private var serving: [UInt64: Task<Void, Never>] = [:]

    /// Serves at most `bulkMax` streams of content at once.
    init(bulkMax: Int) { slots = ServingSlots(bulkMax: bulkMax) }

    /// Forgets the streams that wait and cancels the handlers at work, which are returned.
    func stop() -> [Task<Void, Never>] {
        pulseTimer = nil
        unserved = [:]
        let tasks = Array(serving.values)
        for task in tasks { task.cancel() }
        return tasks
    }

    /// Serves a stream now, or lets it wait for its turn.
    func accept(_ accepted: UnservedStream, as handle: UInt64, in links: isolated PeerLinks) {
        if slots.admit(handle, accepted.priority) {
            serve(accepted, in: links)
        } else {
            links.journal.counted.servesDelayed += 1
            unserved[handle] = accepted
            sayWaiting(handle, in: links)
            startPulsing(in: links)
        }
    }

    private func serve(_ accepted: consuming UnservedStream, in links: isolated PeerLinks) {
        guard let handler, !links.stopped else { return }
        let (service, priority, peer, stream) = (accepted.service, accepted.priority, accepted.peer, accepted.stream)
        let number = links.nextNumber()
        // A task of its own: the loop cannot wait for a handler, and nobody else awaits it. The node's end does.
        serving[number] = Task {
            await Self.run(handler, service, peer, stream)
            links.server.served(number, priority, in: links)
        }
    }

    private func served(_ number: UInt64, _ priority: StreamPriority, in links: isolated PeerLinks) {
        serving[number] = nil
        guard let handle = slots.released(priority), let next = unserved.removeValue(forKey: handle) else { return }
        serve(next, in: links)
    }

    /// Off the loop's thread; lets go of the stream as it returns.
    private nonisolated static func run(
        _ handler: PeerLinks.Handler, _ service: String, _ peer: PeerID, _ stream: consuming LinkStream
    ) async {
        await handler(service, peer, stream)
    }

    // MARK: Streams that wait

    /// Queues the word on the stream; the caller lets the link send.
    private func sayWaiting(_ handle: UInt64, in links: isolated PeerLinks) {
        guard let entry = links.streams[handle], entry.link.failure == nil,
            let message = waitingMessage?(entry.service), entry.link.machine.streams.hasRoom(entry.id),
            entry.link.machine.streams.send(message, on: entry.id)
        else { return }
        links.journal.counted.count(service: entry.service) { $0.bytesOut += UInt64(message.count) }
    }

    /// Says on all streams that wait that they still do.
    func pulse(in links: isolated PeerLinks) {
        isPulsing = false
        for handle in Array(unserved.keys) {
            sayWaiting(handle, in: links)
            if let link = links.streams[handle]?.link { link.pump(in: links) }
        }
        startPulsing(in: links)
    }

    private func startPulsing(in links: isolated PeerLinks) {
        guard !isPulsing, !unserved.isEmpty, !links.stopped else { return }
        do {
            try pulseTimer?.start(after: links.configuration.times.waitingPulse)
            isPulsing = true
        } catch {
            links.logger.error("cannot tell peers that their streams wait", metadata: ["error": "\(error)"])
        }
    }
}
