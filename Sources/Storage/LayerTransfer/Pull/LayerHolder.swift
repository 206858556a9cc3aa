package import ClusterModel
internal import Transfer

/// A node from which a layer may be pulled.
package struct LayerHolder: Sendable {
    /// The caller's id for the node.
    package let id: UInt64
    /// Whether the node is known to hold the layer; other nodes are tried once no known holder is left.
    package let isKnown: Bool
    /// Opens a stream to the node's `LayerServer`.
    package let open: @Sendable () async throws -> any PeerStream

    package init(id: UInt64, isKnown: Bool = true, open: @escaping @Sendable () async throws -> any PeerStream) {
        self.id = id
        self.isKnown = isKnown
        self.open = open
    }
}

/// Callbacks for the progress of a pull.
package struct PullObserver: Sendable {
    /// Reports content bytes received from a holder, and their size on the wire.
    package var received: @Sendable (_ holder: UInt64, _ content: Int64, _ wire: Int64) -> Void = { _, _, _ in }
    /// Reports content bytes that were downloaded from the cache bucket.
    package var downloaded: @Sendable (Int64) -> Void = { _ in }
    /// Reports bytes that were copied from other local layers.
    package var deduplicated: @Sendable (Int64) -> Void = { _ in }
    /// Reports bytes that an earlier, interrupted pull had received.
    package var resumed: @Sendable (Int64) -> Void = { _ in }
    /// Reports a holder that sent corrupt data.
    package var sentCorruptData: @Sendable (_ holder: UInt64) -> Void = { _ in }
    /// Reports a holder that was unreachable or failed during the transfer.
    package var failed: @Sendable (_ holder: UInt64, _ why: String) -> Void = { _, _ in }

    package init() {}
}

/// The error when no holder is left to send the rest of a layer.
package struct PullFailure: Error, CustomStringConvertible {
    package let holdersTried: Int
    /// The error of the last holder.
    package let reason: String

    package var description: String { "no holder sent the whole layer (asked \(holdersTried)); last error: \(reason)" }
}

/// Reads a holder's messages from a stream, and filters out its notices that it is busy.
struct HolderMessageReader {
    private let stream: any PeerStream
    private let waitsIfBusy: Bool
    private var isServed: Bool
    private let reportProgress: ProgressReport

    /// Creates a reader.
    ///
    /// `waitsIfBusy` controls whether to wait for a busy holder; `isServed` means it has already replied.
    init(
        _ stream: any PeerStream, waitsIfBusy: Bool = true, isServed: Bool = false,
        _ reportProgress: @escaping ProgressReport
    ) {
        self.stream = stream
        self.waitsIfBusy = waitsIfBusy
        self.isServed = isServed
        self.reportProgress = reportProgress
    }

    /// Returns the next message and its size on the wire; nil at the end of the stream.
    ///
    /// Each busy notice is reported as progress. After the holder's first reply, such a notice is returned like any
    /// other message, and callers reject it.
    ///
    /// - Throws: `TransferError.busy` instead of waiting; `.malformedMessage`; the stream's errors.
    mutating func next() async throws -> (message: TransferMessage, bytes: Int)? {
        while let bytes = try await stream.receive() {
            let message = try TransferMessage(decoding: bytes)
            guard case .waiting = message, !isServed else {
                isServed = true
                return (message, bytes.count)
            }
            guard waitsIfBusy else { throw TransferError.busy }
            reportProgress(.waiting)
        }
        return nil
    }

    /// Receives the pack of a request for `bytes` bytes; returns nil only if the holder cannot read a patch's base.
    mutating func pack(_ request: Int, bytes: Int, isPatch: Bool = false) async throws -> ReceivedPack? {
        var assembler = PackAssembler()
        while let (message, wireBytes) = try await next() {
            if isPatch, message == .noBase(request: request) {
                reportProgress(.answer)
                return nil
            }
            let pack = try assembler.receive(message) { $0 == request ? bytes : nil }
            reportProgress(pack == nil ? .part(bytes: wireBytes) : .answer)
            if let pack { return pack }
        }
        throw TransferError.endedEarly
    }

    /// Receives the list of pieces that a request asked for.
    mutating func outline(_ request: Int) async throws -> [ChunkOutline.Piece] {
        guard let (message, _) = try await next() else { throw TransferError.endedEarly }
        switch message {
        case .outline(request, let pieces):
            reportProgress(.answer)
            return pieces
        case .failure(let why): throw TransferError.refused(why)
        default: throw TransferError.unexpectedMessage("a message that is not outline \(request)")
        }
    }
}
