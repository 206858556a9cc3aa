package import ClusterModel
internal import DequeModule
internal import Logging
internal import UVLoop

/// Passes the streams that peers open to the handler: control streams at once, bulk streams with bounded concurrency.
///
/// Queued streams get keepalives. It runs on the event loop of the links, and the handlers do not.
package actor StreamServer {
    /// Serves one stream that a peer opened.
    ///
    /// The stream ends when the handler releases it.
    package typealias Handler = @Sendable (_ service: String, _ peer: PeerID, _ stream: any PeerStream) async -> Void

    private let links: PeerLinks
    private let queuePolicy: @Sendable (_ service: String) -> QueuePolicy
    private let handler: Handler
    /// Fires `sendKeepalives`; nil if none are scheduled.
    private var keepaliveTimer: LoopTimer?
    private var slots: ServingSlots
    private var unserved: [UInt64: PendingStream] = [:]

    package nonisolated var unownedExecutor: UnownedSerialExecutor { links.unownedExecutor }

    private init(
        links: PeerLinks, bulkMax: Int, queuePolicy: @escaping @Sendable (String) -> QueuePolicy,
        handler: @escaping Handler
    ) {
        self.links = links
        self.queuePolicy = queuePolicy
        self.handler = handler
        slots = ServingSlots(bulkMax: bulkMax)
    }

    /// Starts a server, which takes new streams until `links` stop or another server starts.
    ///
    /// `queuePolicy` says how the bulk streams of a service wait. Their keepalives are sent every
    /// `LinkTimeouts.queuedKeepaliveInterval`, and precede the handler's messages.
    package static func start(
        on links: isolated PeerLinks,
        queuePolicy: @escaping @Sendable (_ service: String) -> QueuePolicy = { _ in .silent },
        handler: @escaping Handler
    ) {
        let server = StreamServer(
            links: links, bulkMax: links.configuration.servedBulkMax, queuePolicy: queuePolicy, handler: handler)
        links.startTask(staysOnLoop: true) { [incoming = links.listen()] in await server.run(incoming) }
    }

    private func run(_ incoming: Inbox<PendingStream>) async {
        while let accepted = await incoming.next() { accept(accepted) }
    }

    /// Serves a stream now, or queues it.
    private func accept(_ accepted: PendingStream) {
        var accepted = accepted
        if queuePolicy(accepted.service) == .exempt { accepted.priority = .control }
        if slots.admit(accepted.stream.handle, accepted.priority) {
            serve(accepted)
        } else {
            links.assumeIsolated { $0.telemetry.counted.servesDelayed += 1 }
            unserved[accepted.stream.handle] = accepted
            sendKeepalive(on: accepted)
            scheduleKeepalives()
        }
    }

    private func serve(_ accepted: PendingStream) {
        let work: @Sendable () async -> Void = {
            await self.handler(accepted.service, accepted.peer, accepted.stream)
            if accepted.priority.isBulk { await self.served(accepted.priority) }
        }
        links.assumeIsolated { $0.startTask(staysOnLoop: false, work) }
    }

    private func served(_ priority: StreamPriority) {
        guard let handle = slots.released(priority), let next = unserved.removeValue(forKey: handle) else { return }
        if unserved.isEmpty { keepaliveTimer = nil }
        serve(next)
    }

    // MARK: Queued streams

    private func sendKeepalive(on queued: PendingStream) {
        guard case .keepalive(let message) = queuePolicy(queued.service) else { return }
        links.assumeIsolated { $0.sendWithoutWaiting(message, on: queued.stream.handle) }
    }

    private func sendKeepalives() {
        keepaliveTimer = nil
        for queued in unserved.values { sendKeepalive(on: queued) }
        scheduleKeepalives()
    }

    private func scheduleKeepalives() {
        guard keepaliveTimer == nil else { return }
        do {
            let timer = try LoopTimer(loop: links.loop) { [weak self] in self?.assumeIsolated { $0.sendKeepalives() } }
            try timer.start(after: links.assumeIsolated { $0.configuration.times.queuedKeepaliveInterval })
            keepaliveTimer = consume timer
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
