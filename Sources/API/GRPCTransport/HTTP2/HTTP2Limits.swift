internal import Admission

/// Bounds of a listener and of each connection: each protects this process from its peer and lets an honest peer live.
package struct HTTP2Limits: Sendable {
    /// Bytes that the peer may send on one stream, and on all together, before any of them was read.
    package var windowBytes = 4 << 20
    /// Largest message taken, as BuildKit has it.
    package var messageBytesMax = 16 << 20
    /// Largest list of headers taken, with 32 bytes added for each field (RFC 9113, section 6.5.2).
    ///
    /// A session's call lists methods, and a file sync lists patterns, each in a header of its own.
    package var headerBytesMax = 1 << 20
    /// Calls at once: a bake of 200 targets has 800, and Go's clients wait for ever when there may be no more.
    package var callsMax = 10_000
    /// Received bytes that may wait for their readers on all streams; beyond that the peer has to wait.
    package var unreadBytesMax = 64 << 20
    /// Bytes that may wait to be sent on one stream before its writer has to wait.
    package var unsentBytesMax = 256 << 10
    /// How long a handler whose client is gone may take to end by itself before its task is cancelled.
    package var cancellationGracePeriod = Duration.seconds(2)

    /// Connections of a listener that have not finished their TLS handshake or, without TLS, have not made a call yet.
    package var pendingConnectionsMax = DescriptorLimit.share(256, atMostOneIn: 16)
    /// All other connections of a listener; more are closed at once.
    package var connectionsMax = DescriptorLimit.share(4_096, atMostOneIn: 4)
    /// A server closes a connection that has had no call for this long; nil for never.
    package var idleTimeout: Duration?

    /// Seconds are long enough for a handshake over a bad line, short enough that silent connections don't pile up.
    static let handshakeTimeout = Duration.seconds(20)
    /// How long a peer that broke the protocol may take to read why its connection ends.
    static let shutdownTimeout = Duration.seconds(1)
    /// Frames of one header list, beside the first: as many as `headerBytesMax` takes at 16 KiB each.
    static let continuationsMax = 64
    /// Bytes that are taken from a session for one write.
    static let writeBytes = 256 << 10

    package init() {}
}
