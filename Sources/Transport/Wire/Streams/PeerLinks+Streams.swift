package import ClusterModel
internal import UVLoop

/// Opens and accepts streams, and handles their events.
extension PeerLinks {
    /// Returns the streams that peers open from now on, and finishes the inbox of an earlier call.
    ///
    /// Streams are reset before the first call. The stream limit of each link bounds the inbox.
    func listen() -> Inbox<PendingStream> {
        incoming?.assumeIsolated { $0.finish() }
        let inbox = Inbox<PendingStream>(loop: loop, capacity: .max)
        incoming = inbox
        return inbox
    }

    /// Opens a stream for `service` on the link to a node, and dials if there is no link.
    ///
    /// `priority` applies to both directions. `expecting` is the node that must answer; nil accepts any node with the
    /// cluster key.
    ///
    /// - Throws: `WireError` or `CancellationError`.
    package func open(
        _ service: String, to address: PeerAddress, expecting: PeerID?, priority: StreamPriority = .control,
        traceparent: String = ""
    ) async throws -> any PeerStream {
        guard (1...WireLimits.serviceNameBytesMax).contains(service.utf8.count) else {
            throw WireError.serviceNameTooLong(service)
        }
        guard !isStopped, listener != nil else { throw WireError.stopped }
        let link = try await establishedLink(to: address, expecting: expecting)
        try Task.checkCancellation()
        guard let peer = link.peer else { throw link.failure ?? .stopped }
        if let expecting, peer != expecting {
            throw WireError.unexpectedPeer(address: address, expected: expecting, found: peer)
        }
        guard link.failure == nil else { throw link.failure ?? .stopped }
        guard let id = try? link.machine.streams.open(service: service, priority: priority, traceparent: traceparent)
        else {
            throw WireError.tooManyStreams(peer: peer, streamsMax: WireLimits.streamsMax)
        }
        telemetry.counted.count(service: service) { $0.streamsOpened += 1 }
        let stream = register(id, on: link, service: service)
        link.pump(in: self)
        return stream
    }

    /// Returns those `peers`, in order, that have an established link for new streams.
    package func linked(among peers: [PeerID]) -> [PeerID] { peers.filter { table.link(to: $0) != nil } }

    /// Makes the next `open` that expects no particular node dial `address` again; existing links stay open.
    package func redialNext(_ address: PeerAddress) { table.forget(address) }

    private func establishedLink(to address: PeerAddress, expecting: PeerID?) async throws -> Link {
        let link = try table.link(to: address, expecting: expecting) ?? dial(address)
        guard link.peer == nil else { return link }
        await withCheckedContinuation { link.dialWaiters.append($0) }
        if let failure = link.failure { throw failure }
        // If both nodes dialed at once, the other link may be the one to keep.
        return link.peer.flatMap { table.link(to: $0) } ?? link
    }

    private func register(_ id: UInt32, on link: Link, service: String) -> LinkStream {
        let handle = nextNumber()
        streams[handle] = StreamEntry(link: link, id: id, service: service)
        link.handles[id] = handle
        link.idleSince = nil
        return LinkStream(links: self, handle: handle, traceparent: link.machine.streams.streams[id]?.traceparent ?? "")
    }

    func handle(_ event: StreamMultiplexer.Event, on link: Link) {
        switch event {
        case .opened(let id, let service, let priority): accept(id, service, priority, on: link)
        case .readable(let id): link.handles[id].map { streams[$0]?.wakeReader() }
        case .writable(let id): link.handles[id].map { streams[$0]?.wakeWriters() }
        case .goAway: handleGoAway(link)
        }
    }

    private func accept(_ id: UInt32, _ service: String, _ priority: StreamPriority, on link: Link) {
        guard let incoming, let peer = link.peer, !isStopped else {
            link.machine.streams.reset(id)
            return
        }
        telemetry.counted.count(service: service) { $0.streamsAccepted += 1 }
        let stream = register(id, on: link, service: service)
        let accepted = PendingStream(service: service, priority: priority, peer: peer, stream: stream)
        _ = incoming.assumeIsolated { $0.append(accepted) }
    }

    /// Sends `message` if the stream has room for it.
    func sendWithoutWaiting(_ message: [UInt8], on handle: UInt64) {
        guard let entry = streams[handle], entry.link.failure == nil, entry.link.machine.streams.hasCapacity(entry.id),
            entry.link.machine.streams.send(message, on: entry.id)
        else { return }
        telemetry.counted.count(service: entry.service) { $0.bytesOut += UInt64(message.count) }
        entry.link.pump(in: self)
    }
}
