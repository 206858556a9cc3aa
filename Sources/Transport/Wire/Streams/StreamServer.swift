internal import ClusterModel
internal import DequeModule
internal import Logging
internal import UVLoop

/// Gives the streams that peers open to this node's handler: control at once, content a bounded number at a time.
///
/// Peers are told of streams that have to wait, so that they know that this node lives. Lives on the loop's thread.
final class StreamServer {
    /// Without one, streams of peers are reset.
    var handler: PeerLinks.Handler?
    var queuedMessage: PeerLinks.QueuedMessage?
    /// Fires `pulse`.
    var keepaliveTimer: LoopTimer?
    private var isKeepaliveScheduled = false
    private var slots: ServingSlots
    private var unserved: [UInt64: PendingStream] = [:]
    /// Handlers at work, so that the node's end can wait for them.
    private var serving: [UInt64: Task<Void, Never>] = [:]

    /// Serves at most `bulkMax` streams of content at once.
    init(bulkMax: Int) { slots = ServingSlots(bulkMax: bulkMax) }

    /// Forgets the streams that wait and cancels the handlers at work, which are returned.
    func stop() -> [Task<Void, Never>] {
        keepaliveTimer = nil
        unserved = [:]
        let tasks = Array(serving.values)
        for task in tasks { task.cancel() }
        return tasks
    }

    /// Serves a stream now, or lets it wait for its turn.
    func accept(_ accepted: PendingStream, as handle: UInt64, in links: isolated PeerLinks) {
        if slots.admit(handle, accepted.priority) {
            serve(accepted, in: links)
        } else {
            links.telemetry.counted.servesDelayed += 1
            unserved[handle] = accepted
            sendKeepalive(handle, in: links)
            scheduleKeepalive(in: links)
        }
    }

    private func serve(_ accepted: consuming PendingStream, in links: isolated PeerLinks) {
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
    private func sendKeepalive(_ handle: UInt64, in links: isolated PeerLinks) {
        guard let entry = links.streams[handle], entry.link.failure == nil,
            let message = queuedMessage?(entry.service), entry.link.machine.streams.hasRoom(entry.id),
            entry.link.machine.streams.send(message, on: entry.id)
        else { return }
        links.telemetry.counted.count(service: entry.service) { $0.bytesOut += UInt64(message.count) }
    }

    /// Says on all streams that wait that they still do.
    func sendKeepalives(in links: isolated PeerLinks) {
        isKeepaliveScheduled = false
        for handle in Array(unserved.keys) {
            sendKeepalive(handle, in: links)
            if let link = links.streams[handle]?.link { link.pump(in: links) }
        }
        scheduleKeepalive(in: links)
    }

    private func scheduleKeepalive(in links: isolated PeerLinks) {
        guard !isKeepaliveScheduled, !unserved.isEmpty, !links.stopped else { return }
        do {
            try keepaliveTimer?.start(after: links.configuration.times.queuedKeepaliveInterval)
            isKeepaliveScheduled = true
        } catch {
            links.logger.error("cannot start the keepalive timer of queued streams", metadata: ["error": "\(error)"])
        }
    }
}

/// A stream that a peer opened and no handler has yet.
struct PendingStream {
    let service: String
    let priority: StreamPriority
    let peer: PeerID
    let stream: LinkStream
}

/// Which streams of peers are served at once: control always, of bulk a bounded number, blocking pulls first.
///
/// Who waits stays a stream of its link, so the link's bound of streams is the bound of the queue.
struct ServingSlots {
    private let bulkMax: Int
    private(set) var running = 0
    private var waiting = StreamPriority.allCases.map { _ in Deque<UInt64>() }

    /// Serves at most `bulkMax` bulk streams at once.
    init(bulkMax: Int) { self.bulkMax = bulkMax }

    /// Whether stream `handle` is served now; else it waits until `released` names it.
    mutating func admit(_ handle: UInt64, _ priority: StreamPriority) -> Bool {
        guard priority.isBulk else { return true }
        guard running >= bulkMax else {
            running += 1
            return true
        }
        waiting[Int(priority.rawValue)].append(handle)
        return false
    }

    /// A stream of this priority is no longer served: which one is to be served instead, if any.
    mutating func released(_ priority: StreamPriority) -> UInt64? {
        guard priority.isBulk else { return nil }
        for index in waiting.indices {
            if let handle = waiting[index].popFirst() { return handle }
        }
        running -= 1
        return nil
    }
}
