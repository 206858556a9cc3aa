internal import Admission

/// The bounds of an `HTTPServer`: whoever looks at a node cannot make it grow.
package struct HTTPServerLimits: Sendable {
    /// Each has a thread; for one more, a connection that is not being answered is evicted (`EvictionQueue`).
    package var connectionsMax = DescriptorLimit.share(256, atMostOneIn: 16)
    /// Responses that are streams; more get status 503.
    ///
    /// Fewer than the connections, so that probes and scrapes get through.
    package var streamsMax = DescriptorLimit.share(64, atMostOneIn: 64)
    /// Request line and headers; more gets status 431 or 414.
    ///
    /// Browsers send the cookies of all programs on `localhost`.
    package var headBytesMax = 32 << 10
    /// A connection is closed when its client sends nothing for so long, or takes none of the bytes that wait for it.
    package var idleSeconds = 30
    /// A handler that has no response by then is cancelled, and the client gets status 503.
    package var responseTimeoutSeconds = 30
    /// The writer of a stream waits while so many bytes have not gone to the socket.
    package var unsentBytesMax = 64 << 10

    /// The defaults.
    package init() {}
}
