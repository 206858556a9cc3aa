internal import ClusterModel
internal import Glibc

/// The limits of the peer transport, which bound the memory and work that a peer can cause.
package enum WireLimits {
    /// The maximum plaintext of a datagram: a jumbo frame without headers and envelope.
    package static let datagramBytesMax = 8_900
    /// The capacity of the datagram inbox.
    ///
    /// The oldest are dropped first, because gossip retransmits.
    package static let inboxDatagramsMax = 1_024
    /// The maximum number of replay windows; the least recently active senders are evicted.
    package static let replaySendersMax = 4_096
    /// The capacity of the queue of key mismatches.
    package static let loggedSourcesMax = 1_024
    /// The maximum number of unauthenticated inbound connections.
    package static let pendingHandshakesMax = 64
    /// Whether ciphers run on their own threads by default; not with few CPUs, which readers and writers need as well.
    ///
    /// With both ends on two cores, the handover cost a quarter of the throughput (docs/explanation/performance.md).
    package static let usesCipherThreads = sysconf(Int32(_SC_NPROCESSORS_ONLN)) >= 4
    /// The maximum number of links.
    ///
    /// Two nodes need one, and briefly two.
    package static let linksMax = 4_096
    /// The maximum number of streams that one side of a link may have open.
    package static let streamsMax = 1_024
    package static let serviceNameBytesMax = 64
    /// The length of a W3C traceparent of version 00.
    static let traceparentBytesMax = 55
    /// The maximum number of services with their own counters; further names are counted as "other".
    package static let countedServicesMax = 64
    /// The maximum size of a frame with its header.
    package static let frameBytesMax = (64 << 10) + 64
    /// The maximum data in a frame.
    ///
    /// Streams alternate by frames, and at 1 Gb/s one takes 0.5 ms.
    static let frameDataBytesMax = 64 << 10
    /// A frame is not shortened below this size for lack of room or credit.
    static let shortFrameBytes = 4 << 10
    /// The flow-control cost of a frame in addition to its data, which bounds empty messages too.
    static let frameCost = 32
    /// The maximum bytes that are encrypted or decrypted in one batch: four frames.
    ///
    /// It fits a core's cache, and at 1 Gb/s a small request waits at most 2 ms behind one.
    static let batchBytesMax = 4 * frameBytesMax
    /// The size of a buffer block: a batch, and the incomplete frame and TLS record that the batch before it has left.
    static let blockBytes = batchBytesMax + frameBytesMax + 2 * TLSSession.recordBytesMax
    /// The maximum number of pooled blocks: 5.5 MiB.
    static let keptBlocksMax = 16
    /// Smaller batches are processed on the event loop's thread, because the handover would take longer.
    static let offloadedBytesMin = 32 << 10
    /// The maximum unread bytes of all streams of a link: twice the full windows of sixteen pulls.
    ///
    /// A peer that sends more is disconnected.
    static let linkBufferBytes = 64 << 20
    /// The default number of bulk streams served at once, including those that wait for a registry blob.
    package static let servedBulkMax = 32
    /// The flow-control window of a stream.
    ///
    /// It exceeds the cost of the longest message, so that one always fits.
    static let windowBytes = 2 << 20
    /// The unframed bytes of a stream at which `send` waits.
    static let sendBufferBytes = 256 << 10
    /// The encrypted bytes in the socket's send queue at which encryption pauses.
    static let unsentBytesMax = 256 << 10
    /// The maximum number of pending reset frames; more indicate an attack.
    static let owedResetsMax = 4_096
    /// The records after which a direction rekeys, below AES-GCM's limit of 2^24.5 (RFC 8446 §5.5).
    static let rekeyRecords = 1 << 23
    /// The padded size of a packet to a long-silent member, which leaves room for the reply of a restarted one.
    ///
    /// Dead members are pinged for a day, so full-size packets would dominate a small cluster's traffic.
    static let silentPacketBytes = 256
    /// The maximum number of remembered boot IDs; above it, those of peers without a link are dropped.
    static let bootsMax = 16_384
    /// The minimum time between replies to datagrams of earlier boots, which may be replays.
    static let staleReplyInterval = Duration.seconds(1)
    /// The time after which a pending handshake may be evicted for a new one.
    static let pendingHandshakeGracePeriod = Duration.milliseconds(500)
}

/// The timeouts of links; tests use shorter ones.
package struct LinkTimeouts: Sendable, Hashable {
    /// The time from the connection's start until both sides must be authenticated.
    package var handshakeTimeout: Duration = .seconds(5)
    /// A link without streams is closed after this time.
    package var idleTimeout: Duration = .seconds(60)
    /// A link sends a ping after this much silence.
    package var pingInterval: Duration = .seconds(5)
    /// A link with an unanswered ping is broken after this much silence.
    package var pingTimeout: Duration = .seconds(15)
    /// The interval of keepalives on a queued stream, which is well below a puller's idle timeout.
    package var queuedKeepaliveInterval: Duration = .seconds(1)

    package init() {}

    /// The minimum interval between checks of the links.
    var tick: Duration { max(.milliseconds(20), min(handshakeTimeout, idleTimeout, pingInterval, pingTimeout) / 5) }
}
