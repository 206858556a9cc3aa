internal import ClusterKeys
package import ClusterModel
internal import Sodium
internal import UVLoop

/// The protocol state of one link, without I/O: bytes in, events and bytes out.
///
/// It runs the handshake, then exchanges frames over TLS. A batch of one direction can leave for another thread; that
/// direction waits for its return while the other continues.
package struct LinkMachine {
    package enum Event: Equatable {
        case established(peer: PeerID, bootID: UInt64)
        case stream(StreamMultiplexer.Event)
    }

    /// The next action for the buffered input.
    enum Inbound {
        case events([Event])
        /// Decrypt this batch on any thread and return it with `opened`.
        case open(RecordBatch)
        /// Wait for more bytes or for the outstanding batch.
        case waiting
    }

    private var handshake: Handshake?
    private let session: TLSSession
    private var isHandshakeWritten: Bool = false
    private var isSealing: Bool = false
    private var isOpening: Bool = false
    private var inbound: InboundBytes
    /// The start of a frame whose end has not been decrypted yet.
    private var partialFrame: (block: ByteBlock, end: Int)?
    private let pool: BlockPool
    /// The cipher suite, the cluster key and the peer's protocol number, once the handshake is complete.
    private(set) var cipher: String?
    private(set) var key: KeyFingerprint?
    private(set) var peerProtocol: UInt8 = 0
    private(set) var sent = LinkReport.Direction()
    private(set) var received = LinkReport.Direction()
    var streams: StreamMultiplexer

    package init(role: Handshake.Role, configuration: PeerLinkConfiguration, pool: BlockPool = BlockPool()) throws {
        let handshake = try Handshake(role: role, configuration: configuration)
        self.handshake = handshake
        session = handshake.session
        self.pool = pool
        inbound = InboundBytes(pool: pool)
        streams = StreamMultiplexer(isDialer: role != .listener)
    }

    /// Whether the other side has sent anything.
    var hasReceived: Bool { handshake?.hasReceived ?? true }
    var isEstablished: Bool { handshake == nil }

    // MARK: Input

    /// Whether reading must pause until buffered records are decrypted.
    var isInboundFull: Bool { inbound.isFull }

    /// Returns memory for the socket's next bytes.
    ///
    /// Do not call it while `isInboundFull`.
    mutating func readBuffer() -> ReadBuffer { inbound.readBuffer() }

    /// Records that `count` bytes were read into the last `readBuffer`.
    mutating func filled(_ count: Int) { inbound.filled(count) }

    /// Processes the next part of the buffered input.
    ///
    /// - Throws: `Handshake.Failure` before the link is established and `LinkProtocolError` after; both end the link.
    mutating func next() throws -> Inbound {
        if handshake != nil { return try nextOfHandshake() }
        guard !isOpening, let (source, range) = inbound.detach() else { return .waiting }
        isOpening = true
        let (block, end) = partialFrame.take() ?? (pool.take(), 0)
        return .open(RecordBatch(session, source: source, range: range, block: block, end: end))
    }

    /// Processes a decrypted batch.
    mutating func opened(_ batch: RecordBatch) throws -> [Event] {
        isOpening = false
        pool.recycle(batch.source)
        received.add(try batch.result.get(), bytes: batch.range.count)
        let block = batch.block
        let completeBytes = try FrameReader.completeBytes(in: block.bytes(0..<batch.end))
        let events = try streams.receive(block.bytes(0..<completeBytes))
        let rest = batch.end - completeBytes
        if rest > 0 {
            block.start.update(from: block.start + completeBytes, count: rest)
            partialFrame = (block, rest)
        } else {
            pool.recycle(block)
        }
        return events.map { .stream($0) }
    }

    private mutating func nextOfHandshake() throws -> Inbound {
        var current = handshake
        let peer = try inbound.consume { try current?.receive(&$0) }
        handshake = peer == nil ? current : nil
        guard let peer else { return .waiting }
        cipher = session.cipher
        key = session.key
        peerProtocol = peer.protocolNumber
        return .events([.established(peer: peer.id, bootID: peer.bootID)])
    }

    // MARK: Output

    /// Returns the pending handshake bytes, which must be written before any batch.
    package mutating func takeHandshakeOutput() -> [UInt8] {
        // Later calls must not wait for a cipher thread that has the session.
        guard !isHandshakeWritten else { return [] }
        isHandshakeWritten = isEstablished
        return session.takeOutput()
    }

    /// Returns the next frames, to be encrypted on any thread and returned with `sealed`.
    ///
    /// There is no batch if nothing is pending or another batch is outstanding.
    mutating func fill(bulkAllowance: inout Int) -> (batch: RecordBatch?, events: [Event]) {
        guard isEstablished, !isSealing else { return (nil, []) }
        let text = pool.take()
        var writer = FrameWriter(text.start, capacity: WireLimits.batchBytesMax)
        let events: [Event] = streams.fill(&writer, bulkAllowance: &bulkAllowance).map { .stream($0) }
        guard writer.count > 0 else {
            pool.recycle(text)
            return (nil, events)
        }
        isSealing = true
        return (RecordBatch(session, source: text, range: 0..<writer.count, block: pool.take()), events)
    }

    /// Takes back an encrypted batch, whose bytes must be written next.
    mutating func sealed(_ batch: RecordBatch) throws {
        isSealing = false
        pool.recycle(batch.source)
        sent.add(try batch.result.get(), bytes: batch.end)
    }
}

/// Drives a machine synchronously, without zero-copy reads or cipher threads; for TCP probes, tests and fuzzing.
extension LinkMachine {
    /// Processes `bytes` as if they had been read from the socket.
    ///
    /// - Throws: the errors of `next` and `opened`, which end the link.
    package mutating func receive(_ bytes: [UInt8]) throws -> [Event] {
        var events: [Event] = []
        var rest = bytes[...]
        repeat {
            if !isInboundFull, !rest.isEmpty {
                let buffer = readBuffer()
                let count = min(buffer.count, rest.count)
                rest.prefix(count).withUnsafeBufferPointer { source in
                    if let start = source.baseAddress { buffer.start.update(from: start, count: count) }
                }
                filled(count)
                rest = rest.dropFirst(count)
            }
            events += try step()
        } while !rest.isEmpty
        return events
    }

    private mutating func step() throws -> [Event] {
        var events: [Event] = []
        while true {
            switch try next() {
            case .waiting: return events
            case .events(let more):
                events += more
            case .open(let batch):
                batch.open()
                events += try opened(batch)
            }
        }
    }
}
