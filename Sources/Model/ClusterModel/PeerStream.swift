/// An ordered, bidirectional stream of messages to a peer, multiplexed over the peer link.
///
/// Wire implements it over TCP; tests connect two ends in memory.
package protocol PeerStream: AnyObject, Sendable {
    /// Sends one message of at most `PeerStreamLimits.messageBytesMax`; waits while the peer's window is full.
    func send(_ message: [UInt8]) async throws
    /// Returns the next message, or nil when the peer has finished sending.
    ///
    /// Throws if the link broke or the stream was reset.
    func receive() async throws -> [UInt8]?
    /// Closes the sending direction.
    ///
    /// The other direction stays open.
    func finish() async
    /// Aborts both directions, so that the peer's next `receive` throws.
    ///
    /// Has no effect on a finished stream.
    func reset()
    /// Returns the connection's capacity towards the peer, independent of how fast the peer reads; nil if unknown.
    func linkRate() async -> LinkRate?
    /// The caller's span in W3C Trace Context format; empty without a trace, and on the caller's side.
    var traceparent: String { get }
}

/// An error that ended a stream.
package protocol PeerStreamFailure: Error {
    /// Whether the link broke, so that the peer may be down.
    ///
    /// Otherwise the peer is alive and has reset this stream.
    var isLinkLost: Bool { get }
}

/// The capacity of a connection in one direction.
package struct LinkRate: Sendable, Hashable {
    package let bytesPerSecond: Double
    /// Whether the sender had too little data to saturate the connection.
    package let isLowerBound: Bool

    package init(bytesPerSecond: Double, isLowerBound: Bool) {
        self.bytesPerSecond = bytesPerSecond
        self.isLowerBound = isLowerBound
    }
}

extension PeerStream {
    /// Returns nil, for streams that do not measure their rate.
    package func linkRate() async -> LinkRate? { nil }
    package var traceparent: String { "" }
}

/// Limits that both ends of a stream observe.
package enum PeerStreamLimits {
    /// The maximum message size, which bounds what a peer can make a node allocate.
    package static let messageBytesMax = 1 << 20
}
