internal import ClusterKeys
package import ClusterModel
internal import Sodium
internal import UVLoop

/// The protocol state of one link, without I/O: bytes in, events and bytes out.
///
/// It runs the handshake, then exchanges records of frames. A direction's cipher can leave with a batch of records;
/// that direction waits for its return while the other continues.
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
    private var handshakeOutput: [UInt8] = []
    /// Nil during the handshake and while a batch has it.
    private var sealing: RecordCipher?
    private var opening: RecordCipher?
    private var inbound: InboundBytes
    private let pool: BlockPool
    private(set) var algorithm: RecordAlgorithm?
    /// The peer's protocol versions, once the handshake is complete.
    private(set) var peerVersions = ProtocolVersions(oldest: 0, newest: 0)
    private(set) var sent = LinkReport.Direction()
    private(set) var received = LinkReport.Direction()
    var streams: StreamMultiplexer
    /// The cluster key of the handshake, once it is complete.
    private(set) var key: KeyFingerprint?

    package init(role: Handshake.Role, configuration: PeerLinkConfiguration, pool: BlockPool = BlockPool()) throws {
        var handshake = try Handshake(role: role, configuration: configuration)
        if role == .dialer { handshakeOutput = handshake.hello() }
        self.handshake = handshake
        self.pool = pool
        inbound = InboundBytes(pool: pool)
        streams = StreamMultiplexer(isDialer: role == .dialer)
    }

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
        guard let cipher = opening else { return .waiting }
        let (texts, bytes) = try inbound.records(bytesMax: WireLimits.batchBytesMax)
        guard !texts.isEmpty, let (block, end) = inbound.detach(bytes) else { return .waiting }
        opening = nil
        return .open(RecordBatch(block: block, texts: texts, end: end, cipher: cipher))
    }

    /// Processes a decrypted batch.
    mutating func opened(_ batch: RecordBatch) throws -> [Event] {
        opening = batch.cipher
        received = batch.cipher.passed
        if let failure = batch.failure { throw failure }
        var events: [Event] = []
        for text in batch.texts { events += try streams.receive(batch.block.bytes(text)).map { .stream($0) } }
        pool.recycle(batch.block)
        return events
    }

    private mutating func nextOfHandshake() throws -> Inbound {
        guard var current = handshake, inbound.count >= current.bytesWanted else { return .waiting }
        let (answer, result) = try current.receive(inbound.take(current.bytesWanted))
        handshakeOutput += answer
        guard let result else {
            handshake = current
            return .events([])
        }
        handshake = nil
        sealing = result.sealing
        opening = result.opening
        algorithm = result.sealing.algorithm
        key = result.key
        peerVersions = result.peerVersions
        let peer = PeerID(rawValue: NodeIdentity.id(ofPublicKey: result.peerPublicKey))
        return .events([.established(peer: peer, bootID: result.peerBootID)])
    }

    // MARK: Output

    /// Returns the pending handshake bytes, which must be written before any record.
    package mutating func takeHandshakeOutput() -> [UInt8] {
        defer { handshakeOutput = [] }
        return handshakeOutput
    }

    /// Returns the next records, to be encrypted on any thread and returned with `sealed`.
    ///
    /// There is no batch if nothing is pending or another batch is outstanding.
    mutating func fill(bulkAllowance: inout Int) -> (batch: RecordBatch?, events: [Event]) {
        guard let cipher = sealing else { return (nil, []) }
        let block = pool.take()
        var texts: [Range<Int>] = []
        var events: [Event] = []
        var end = 0
        while block.capacity - end >= WireLimits.recordTextBytesMax + RecordCipher.overhead {
            let start = end + RecordCipher.lengthBytes
            var writer = FrameWriter(block.start + start, capacity: WireLimits.recordTextBytesMax)
            events += streams.fill(&writer, bulkAllowance: &bulkAllowance).map { .stream($0) }
            guard writer.count > 0 else { break }
            texts.append(start..<start + writer.count)
            end = start + writer.count + RecordCipher.overhead - RecordCipher.lengthBytes
        }
        guard !texts.isEmpty else {
            pool.recycle(block)
            return (nil, events)
        }
        sealing = nil
        return (RecordBatch(block: block, texts: texts, end: end, cipher: cipher), events)
    }

    /// Takes back the cipher of an encrypted batch, whose bytes must be written next.
    mutating func sealed(_ batch: RecordBatch) throws {
        sealing = batch.cipher
        sent = batch.cipher.passed
        if let failure = batch.failure { throw failure }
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
