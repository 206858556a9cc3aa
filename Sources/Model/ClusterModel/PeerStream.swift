/// One ordered, two-way stream of messages to a peer, multiplexed with others over the peer link.
///
/// A port: Wire implements it over TCP; tests connect two ends in memory.
package protocol PeerStream: AnyObject, Sendable {
    /// Sends one message of at most `PeerStreamLimits.messageBytesMax`; waits while the peer's window is full.
    func send(_ message: [UInt8]) async throws
    /// The next message; nil when the peer has finished sending. Throws when the link broke or the stream was reset.
    func receive() async throws -> [UInt8]?
    /// Says that no more messages follow. The other direction stays open.
    func finish() async
    /// Ends both directions at once; the peer's next `receive` throws. Harmless after the end.
    func reset()
    /// What the connection below carries towards the peer when it is busy, however slow the peer reads; nil while that is
    /// not known.
    func linkRate() async -> LinkRate?
    /// The protocol version that both nodes agreed on. Send only what this version defines.
    var protocolVersion: UInt8 { get }
    /// The caller's span in W3C Trace Context format; empty without a trace, and on the caller's side.
    var traceparent: String { get }
}

/// Why a stream gives nothing more, as far as its user has to tell two cases apart.
package protocol PeerStreamFailure: Error {
    /// The link broke: the peer may be gone; otherwise it lives and has ended this stream.
    var isLinkLost: Bool { get }
}

/// What a connection is able to carry in one direction.
package struct LinkRate: Sendable, Hashable {
    package let bytesPerSecond: Double
    /// The sender had too little to send to find out more.
    package let isLowerBound: Bool

    package init(bytesPerSecond: Double, isLowerBound: Bool) {
        self.bytesPerSecond = bytesPerSecond
        self.isLowerBound = isLowerBound
    }
}

extension PeerStream {
    /// Nil, for streams that measure nothing.
    package func linkRate() async -> LinkRate? { nil }
    package var protocolVersion: UInt8 { ProtocolVersions.supported.newest }
    package var traceparent: String { "" }
}

/// Bounds that both ends of a stream keep to.
package enum PeerStreamLimits {
    /// Longest message of a stream: bounds what one side makes the other allocate.
    package static let messageBytesMax = 1 << 20
}
