internal import ClusterModel
internal import DequeModule
internal import Logging
internal import UVLoop

/// Passes the streams that peers open to the handler: control streams at once, bulk streams with bounded concurrency.
///
/// Queued streams get keepalives. It is confined to the event loop's thread.
final class StreamServer {
    /// Without one, streams of peers are reset.
    var handler: PeerLinks.Handler?
    var queuePolicy: (_ service: String) -> QueuePolicy = { _ in .silent }
    /// Fires `sendKeepalives`.
    var keepaliveTimer: LoopTimer?
    private var isKeepaliveScheduled = false
    private var slots: ServingSlots
    private var unserved: [UInt64: PendingStream] = [:]
    /// The running handlers, for which shutdown waits.
    private var serving: [UInt64: Task<Void, Never>] = [:]

    /// Serves at most `bulkMax` bulk streams at once.
    init(bulkMax: Int) { slots = ServingSlots(bulkMax: bulkMax) }

    /// Drops the queued streams, and cancels and returns the running handlers.
    func stop() -> [Task<Void, Never>] {
        keepaliveTimer = nil
        unserved = [:]
        let tasks = Array(serving.values)
        for task in tasks { task.cancel() }
        return tasks
    }

    /// Serves a stream now, or queues it.
    func accept(_ accepted: PendingStream, as handle: UInt64, in links: isolated PeerLinks) {
        var accepted = accepted
        if queuePolicy(accepted.service) == .exempt { accepted.priority = .control }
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
        guard let handler, !links.isStopped else { return }
        let (service, priority, peer, stream) = (accepted.service, accepted.priority, accepted.peer, accepted.stream)
        let number = links.nextNumber()
        // An unstructured task, because the event loop cannot wait for a handler. Shutdown awaits it.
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

    /// Runs the handler off the event loop's thread, and releases the stream when it returns.
    private nonisolated static func run(
        _ handler: PeerLinks.Handler, _ service: String, _ peer: PeerID, _ stream: consuming LinkStream
    ) async {
        await handler(service, peer, stream)
    }

    // MARK: Queued streams

    /// Queues a keepalive on the stream; the caller must pump the link.
    private func sendKeepalive(_ handle: UInt64, in links: isolated PeerLinks) {
        guard let entry = links.streams[handle], entry.link.failure == nil,
            case .keepalive(let message) = queuePolicy(entry.service), entry.link.machine.streams.hasCapacity(entry.id),
            entry.link.machine.streams.send(message, on: entry.id)
        else { return }
        links.telemetry.counted.count(service: entry.service) { $0.bytesOut += UInt64(message.count) }
    }

    /// Sends a keepalive on every queued stream.
    func sendKeepalives(in links: isolated PeerLinks) {
        isKeepaliveScheduled = false
        for handle in Array(unserved.keys) {
            sendKeepalive(handle, in: links)
            if let link = links.streams[handle]?.link { link.pump(in: links) }
        }
        scheduleKeepalive(in: links)
    }

    private func scheduleKeepalive(in links: isolated PeerLinks) {
        guard !isKeepaliveScheduled, !unserved.isEmpty, !links.isStopped else { return }
        do {
            try keepaliveTimer?.start(after: links.configuration.times.queuedKeepaliveInterval)
            isKeepaliveScheduled = true
        } catch {
            links.logger.error("cannot start the keepalive timer of queued streams", metadata: ["error": "\(error)"])
        }
    }
}

/// A stream that a peer opened and that has not been passed to the handler yet.
struct PendingStream {
    let service: String
    /// The priority with which it is admitted; the link keeps the one with which it was opened.
    var priority: StreamPriority
    let peer: PeerID
    let stream: LinkStream
}

/// Limits how many bulk streams are served at once, with blocking pulls first; control streams are exempt.
///
/// A queued stream still counts against its link's stream limit, which bounds the queue.
struct ServingSlots {
    private let bulkMax: Int
    private(set) var running = 0
    private var waiting = StreamPriority.allCases.map { _ in Deque<UInt64>() }

    /// Serves at most `bulkMax` bulk streams at once.
    init(bulkMax: Int) { self.bulkMax = bulkMax }

    /// Returns whether the stream may be served now; otherwise it is queued until `released` returns it.
    mutating func admit(_ handle: UInt64, _ priority: StreamPriority) -> Bool {
        guard priority.isBulk else { return true }
        guard running >= bulkMax else {
            running += 1
            return true
        }
        waiting[Int(priority.rawValue)].append(handle)
        return false
    }

    /// Releases the slot of a served stream, and returns the queued stream that takes it, if any.
    mutating func released(_ priority: StreamPriority) -> UInt64? {
        guard priority.isBulk else { return nil }
        for index in waiting.indices {
            if let handle = waiting[index].popFirst() { return handle }
        }
        running -= 1
        return nil
    }
}
