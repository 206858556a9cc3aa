internal import ClusterKeys
internal import ClusterModel
internal import Logging
internal import Sodium
internal import UVLoop

/// One TCP connection to a peer, with its protocol state and its waiters.
///
/// It is confined to the event loop's thread.
final class Link {
    /// Identifies the link within the node.
    let number: UInt64
    let isDialer: Bool
    /// The dialed address, or the source of an accepted connection.
    let address: PeerAddress
    let started: ContinuousClock.Instant
    var connection: TCPConnection?
    var machine: LinkMachine
    /// Set when the handshake completes.
    private(set) var peer: PeerID?
    private(set) var bootID: UInt64 = 0
    var lastReceived: ContinuousClock.Instant
    var isPingPending = false
    /// Whether TCP is connected; the handshake may still be running.
    var isConnected = false
    /// Whether the socket is being read; false while the inbound buffer is full.
    var isReading = false
    /// The time at which the last stream ended; nil while there are streams.
    var idleSince: ContinuousClock.Instant?
    /// Whether either side has sent a go-away frame.
    var isLeaving = false
    /// The cluster key that the peer last proved to have, in this handshake or a later one.
    var provenKey: KeyFingerprint?
    /// Whether it has outlasted a replacement of all keys, and its peer has yet to prove the new one.
    var awaitsProof: Bool = false
    /// The error that closed the link.
    var failure: WireError?
    /// The handles of its streams, by stream ID.
    var handles: [UInt32: UInt64] = [:]
    /// Tasks that wait until the link is established or closed.
    var dialWaiters: [CheckedContinuation<Void, Never>] = []

    init(
        number: UInt64, isDialer: Bool, address: PeerAddress, connection: consuming TCPConnection, machine: LinkMachine,
        now: ContinuousClock.Instant
    ) {
        self.number = number
        self.isDialer = isDialer
        self.address = address
        self.connection = consume connection
        self.machine = machine
        started = now
        lastReceived = now
    }

    /// Records the result of the handshake.
    func establish(peer: PeerID, bootID: UInt64, at now: ContinuousClock.Instant) {
        self.peer = peer
        self.bootID = bootID
        idleSince = now
    }

    var isUsable: Bool { failure == nil && !isLeaving && peer != nil }

    /// Wakes the tasks that wait for the handshake.
    func wakeDialers() {
        for waiter in exchange(&dialWaiters, with: []) { waiter.resume() }
    }

    /// Returns the link's state and traffic; nil before the handshake completes.
    func report(at now: ContinuousClock.Instant) -> LinkReport? {
        guard let peer, let cipher = machine.cipher else { return nil }
        return LinkReport(
            peer: peer, address: address, isDialer: isDialer, cipher: cipher,
            age: started.duration(to: now), openStreams: handles.count, sent: machine.sent,
            received: machine.received)
    }

    /// Whether this link is kept if two exist between the same nodes: both keep the one that the smaller ID dialed.
    func isPreferred(own: PeerID) -> Bool {
        guard let peer else { return false }
        return isDialer == (own < peer)
    }
}

/// Moves a link's bytes between its socket, the cipher and the streams.
///
/// All of it runs on the actor that owns the link; callbacks find the link again by its number.
extension Link {
    /// Reads and processes bytes until the inbound buffer is full.
    func startReading(in links: isolated PeerLinks) {
        connection?.preferLatency(unsentBytesMax: Int32(WireLimits.unsentBytesMax))
        isReading = true
        let number = number
        do {
            try connection?.startReading(into: { [weak links] in
                // A closed link does not read, so the fallback buffer is never filled.
                links?.assumeIsolated { $0.readBuffer(of: number) } ?? ReadBuffer(ByteBlock(capacity: 1), from: 0)
            }) { [weak links] event in
                links?.assumeIsolated { $0.table[number]?.read(event, in: $0) }
            }
        } catch {
            links.close(self, error.description)
        }
    }

    private func read(_ event: TCPConnection.ReadEvent, in links: isolated PeerLinks) {
        switch event {
        case .filled(let count):
            lastReceived = links.now
            isPingPending = false
            machine.filled(count)
            advance(in: links)
        case .bytes: preconditionFailure("bytes from a connection that reads into blocks")
        case .end: links.close(self, explain("the peer closed the connection"))
        case .failed(let error): links.close(self, explain(error.description))
        }
    }

    /// A node of this protocol answers even a wrong key, with a TLS alert.
    private func explain(_ end: String) -> String {
        guard isDialer, !machine.hasReceived else { return end }
        return "\(end) without an answer, as a node of peer protocol 2 does; this node speaks \(PeerProtocol.number)"
    }

    /// Processes all buffered input.
    private func advance(in links: isolated PeerLinks) {
        do {
            steps: while failure == nil {
                switch try machine.next() {
                case .waiting: break steps
                case .events(let events): handle(events, in: links)
                case .open(let batch):
                    if offload(batch, in: links, { $0.open() }, then: { $0.opened(batch, in: $1) }) { break steps }
                    batch.open()
                    handle(try machine.opened(batch), in: links)
                }
            }
            pump(in: links)
        } catch {
            links.close(self, failure: error)
        }
        applyBackpressure(in: links)
    }

    private func opened(_ batch: RecordBatch, in links: isolated PeerLinks) {
        do {
            handle(try machine.opened(batch), in: links)
        } catch {
            return links.close(self, failure: error)
        }
        advance(in: links)
    }

    /// Forwards events until one of them closes the link.
    func handle(_ events: [LinkMachine.Event], in links: isolated PeerLinks) {
        for event in events where failure == nil { links.handle(event, on: self) }
    }

    /// Pauses reading while the inbound buffer is full, so that TCP flow control slows the peer.
    private func applyBackpressure(in links: isolated PeerLinks) {
        guard failure == nil, isReading == machine.isInboundFull else { return }
        if isReading {
            connection?.stopReading()
            isReading = false
        } else {
            startReading(in: links)
        }
    }

    /// Passes a batch to another thread and returns true, unless the batch is too small for that to pay off.
    private func offload(
        _ batch: RecordBatch, in links: isolated PeerLinks, _ work: @escaping @Sendable (RecordBatch) -> Void,
        then done: @escaping @Sendable (Link, isolated PeerLinks) -> Void
    ) -> Bool {
        guard links.configuration.usesCipherThreads, batch.range.count >= WireLimits.offloadedBytesMin else {
            return false
        }
        let number = number
        links.loop.offload {
            work(batch)
        } then: { [weak links] in
            links?.assumeIsolated { links in
                guard let link = links.table[number] else { return }
                done(link, links)
            }
        }
        return true
    }

    /// Encrypts and writes pending frames for as long as the kernel accepts them.
    func pump(in links: isolated PeerLinks) {
        guard failure == nil else { return }
        do {
            try writeHandshake(in: links)
            while failure == nil, let batch = links.fill(self) {
                if offloadSealing(batch, in: links) { return }
                try sealAndWrite(batch, in: links)
            }
        } catch {
            links.close(self, failure: error)
        }
    }

    private func offloadSealing(_ batch: RecordBatch, in links: isolated PeerLinks) -> Bool {
        offload(batch, in: links) {
            $0.seal()
        } then: {
            $0.sealed(batch, in: $1)
        }
    }

    private func sealAndWrite(_ batch: RecordBatch, in links: isolated PeerLinks) throws {
        batch.seal()
        try machine.sealed(batch)
        try write(batch, in: links)
    }

    /// Writes an encrypted batch; a large next batch is encrypted on another thread meanwhile.
    private func sealed(_ batch: RecordBatch, in links: isolated PeerLinks) {
        do {
            try machine.sealed(batch)
            let next = links.fill(self)
            guard failure == nil else { return }
            let isGone = next.map { offloadSealing($0, in: links) } ?? false
            try write(batch, in: links)
            guard let next, !isGone else { return }
            try sealAndWrite(next, in: links)
            pump(in: links)
        } catch {
            links.close(self, failure: error)
        }
    }

    private func write(_ batch: RecordBatch, in links: isolated PeerLinks) throws(UVError) {
        let number = number
        let block = batch.block
        let isWritten = try connection?.write(block, count: batch.end) { [weak links] error in
            links?.assumeIsolated { links in
                links.pool.recycle(block)
                links.table[number]?.written(error, in: links)
            }
        }
        if isWritten == true { links.pool.recycle(block) }
    }

    private func writeHandshake(in links: isolated PeerLinks) throws(UVError) {
        let bytes = machine.takeHandshakeOutput()
        guard !bytes.isEmpty else { return }
        let number = number
        try connection?.write(bytes) { [weak links] error in
            links?.assumeIsolated { $0.table[number]?.written(error, in: $0) }
        }
    }

    private func written(_ error: UVError?, in links: isolated PeerLinks) {
        if let error { return links.close(self, error.description) }
        pump(in: links)
    }
}
