internal import Admission

/// The limits of an `HTTPServer`, which bound the resources that clients can consume.
package struct HTTPServerLimits: Sendable {
    /// The maximum number of connections, each with a thread; beyond it, an idle one is evicted (`EvictionQueue`).
    package var connectionsMax = DescriptorLimit.share(2_048, atMostOneIn: 16)
    /// The maximum number of streaming responses; further ones get status 503.
    ///
    /// It is below the connection limit, so that health probes and metric scrapes get through.
    package var streamsMax = DescriptorLimit.share(64, atMostOneIn: 64)
    /// The maximum number of files that are sent at once, enough for 200 clients with six connections each.
    ///
    /// Further ones get status 429. Each takes up to four descriptors. It leaves connections for health probes.
    package var downloadsMax = DescriptorLimit.share(1_360, atMostOneIn: 24)
    /// The maximum size of the request line and headers; larger requests get status 431 or 414.
    ///
    /// Browsers send the cookies of all programs on `localhost`.
    package var headBytesMax = 32 << 10
    /// The idle timeout: a connection is closed if its client neither sends nor accepts bytes for this long.
    ///
    /// Longer than the 60 s of AWS's application load balancer, which answers 502 if it meets a closing connection.
    package var idleTimeoutSeconds = 75
    /// The time after which a handler is cancelled and the client gets status 503.
    package var responseTimeoutSeconds = 30
    /// The maximum number of bytes that a stream buffers before its writer waits.
    package var unsentBytesMax = 64 << 10

    package init() {}
}
