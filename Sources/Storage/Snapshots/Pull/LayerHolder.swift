package import ClusterModel
internal import Transfer

/// A node that may hold a layer, as a pull sees it.
package struct LayerHolder: Sendable {
    /// What the caller knows it by.
    package let id: UInt64
    /// Whether it is known to hold the layer; others are asked when no known one is left.
    package let isKnown: Bool
    /// Opens a stream on which `LayerServer.serve` answers.
    package let open: @Sendable () async throws -> any PeerStream

    package init(id: UInt64, isKnown: Bool = true, open: @escaping @Sendable () async throws -> any PeerStream) {
        self.id = id
        self.isKnown = isKnown
        self.open = open
    }
}

/// What a pull tells while it goes on.
package struct PullObserver: Sendable {
    /// Bytes of content that came from a holder, and what crossed the link for them.
    package var received: @Sendable (_ holder: UInt64, _ content: Int64, _ wire: Int64) -> Void = { _, _, _ in }
    /// Bytes that other layers of this node had.
    package var deduplicated: @Sendable (Int64) -> Void = { _ in }
    /// Bytes that an earlier pull, cut off, had brought.
    package var resumed: @Sendable (Int64) -> Void = { _ in }
    /// A holder sent other bytes than those that it was asked for.
    package var sentCorruptData: @Sendable (_ holder: UInt64) -> Void = { _ in }
    /// A holder could not be had, or not to the end.
    package var failed: @Sendable (_ holder: UInt64, _ why: String) -> Void = { _, _ in }

    package init() {}
}

/// Nobody was left to give the rest of a layer.
package struct PullFailure: Error, CustomStringConvertible {
    package let asked: Int
    /// Of the last holder.
    package let reason: String

    package var description: String { "no holder sent the whole layer (asked \(asked)); last error: \(reason)" }
}

/// What a holder sends on one stream, without its word that it serves others first.
struct HolderMessageReader {
    private let stream: any PeerStream
    private let waitsIfBusy: Bool
    private var isServed: Bool

    /// Without `waits` a holder that serves others first is not waited for; `isServed` says that it has answered.
    init(_ stream: any PeerStream, waitsIfBusy: Bool = true, isServed: Bool = false) {
        self.stream = stream
        self.waitsIfBusy = waitsIfBusy
        self.isServed = isServed
    }

    /// The next message, and its bytes as they crossed the link; nil when the holder sends no more.
    ///
    /// `waiting` is called each time that the holder says that it serves others first; behind its first answer that is
    /// a message like others, and nobody expects it.
    /// - Throws: `TransferError.busy` instead of waiting, `.malformedMessage`, what the stream throws.
    mutating func next(_ waiting: () -> Void) async throws -> (message: TransferMessage, bytes: Int)? {
        while let bytes = try await stream.receive() {
            let message = try TransferMessage(decoding: bytes)
            guard case .waiting = message, !isServed else {
                isServed = true
                return (message, bytes.count)
            }
            guard waitsIfBusy else { throw TransferError.busy }
            waiting()
        }
        return nil
    }
}
