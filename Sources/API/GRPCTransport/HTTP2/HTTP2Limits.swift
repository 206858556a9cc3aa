package import Admission

/// The limits of a listener and its connections.
///
/// They protect against malicious peers without hindering normal ones.
package struct HTTP2Limits: Sendable {
    /// The initial flow-control window of each stream and of the connection; `ReceiveWindow` enlarges it.
    package var windowBytes = 4 << 20
    /// The maximum size of a received message, the same as in BuildKit.
    package var messageBytesMax = 16 << 20
    /// The maximum size of a received header list, counting 32 extra bytes per field (RFC 9113, section 6.5.2).
    ///
    /// A session call lists its methods, and a file sync its patterns, with one header for each.
    package var headerBytesMax = 1 << 20
    /// The maximum of concurrent calls.
    ///
    /// A bake of 200 targets uses 800, and Go's clients hang at the limit.
    package var callsMax = 10_000
    /// The maximum of unread bytes over all streams, beyond which the peer has to wait.
    package var unreadBytesMax = 64 << 20
    /// The maximum of queued bytes on one stream, beyond which its writer has to wait.
    package var unsentBytesMax = 256 << 10
    /// The time a handler has to finish after its client is gone, before its task is cancelled.
    package var cancellationGracePeriod = Duration.seconds(2)

    /// What the calls of a connection and their messages are charged to, in bytes; a call that exceeds it fails.
    package var memory = Share.unlimited

    /// Connections of a listener that have not finished their TLS handshake or, without TLS, have not made a call yet.
    package var pendingConnectionsMax = DescriptorLimit.share(256, atMostOneIn: 16)
    /// The maximum of established connections per listener.
    ///
    /// They are divided among the clients' accounts, and one beyond its share is closed immediately.
    package var connectionsMax = DescriptorLimit.share(4_096, atMostOneIn: 4)
    /// A server closes a connection that has had no call for this long; nil for never.
    package var idleTimeout: Duration?

    /// Whose share of `windowGrowth` the connection uses.
    var account: Account = .root

    /// The bytes by which the windows of all connections may grow.
    static let windowGrowth: ResourcePool = ResourcePool(of: "bytes of flow-control windows", capacity: 256 << 20)
    /// A window grows to no more than this fraction of `memory`.
    static let windowsPerShareMin: Int = 16
    /// The `headerBytesMax` of an untrusted client, because a list is charged only when it is complete.
    static let untrustedHeaderBytesMax = 64 << 10
    /// The memory of a call without its headers and messages: its tasks and their state.
    static let callBytes = 32 << 10
    /// Long enough for a handshake over a poor link, and short enough that silent connections do not accumulate.
    static let handshakeTimeout = Duration.seconds(20)
    /// The time a peer has to read the reason for closing after it violated the protocol.
    static let shutdownTimeout = Duration.seconds(1)
    /// The maximum of CONTINUATION frames per header list: `headerBytesMax` at 16 KiB each.
    static let continuationsMax = 64
    /// The number of bytes taken from a session for one write.
    static let writeBytes = 256 << 10

    package init() {}
}
