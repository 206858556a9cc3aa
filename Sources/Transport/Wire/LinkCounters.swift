package import ClusterModel

/// The counters of all peer traffic since the node's start.
package struct LinkCounters: Sendable, Hashable {
    /// The traffic of one service; bytes exclude framing and encryption.
    package struct Service: Sendable, Hashable {
        package var bytesIn: UInt64 = 0
        package var bytesOut: UInt64 = 0
        package var streamsOpened: UInt64 = 0
        package var streamsAccepted: UInt64 = 0
    }

    package var services: [String: Service] = [:]
    package var datagramsIn: UInt64 = 0
    package var datagramsOut: UInt64 = 0
    /// Bytes of encrypted datagrams.
    package var datagramBytesIn: UInt64 = 0
    package var datagramBytesOut: UInt64 = 0
    /// Dropped datagrams, by cause.
    package var datagramDrops: [DatagramDrop: UInt64] = [:]
    /// Datagrams of former members whose key is in its grace period.
    package var datagramsUnderRetiredKey: UInt64 = 0
    /// Datagrams that the kernel refused.
    package var datagramsUnsent: UInt64 = 0
    package var handshakesCompleted: UInt64 = 0
    package var handshakesFailed: UInt64 = 0
    /// Connections closed because too many were pending.
    package var handshakesRefused: UInt64 = 0
    /// The failed handshakes that lacked this cluster's key, and those that timed out.
    package var handshakesWithWrongKey: UInt64 = 0
    package var handshakesTimedOut: UInt64 = 0
    package var linksBroken: UInt64 = 0
    /// The broken links by cause: a corrupt record, a protocol violation, or a ping timeout.
    package var linksDamaged: UInt64 = 0
    package var linksViolated: UInt64 = 0
    package var linksSilent: UInt64 = 0
    /// The TLS records of all links, and the key updates that this node has sent.
    package var recordsIn: UInt64 = 0
    package var recordsOut: UInt64 = 0
    package var rekeys: UInt64 = 0
    /// Bulk streams that were queued before being served.
    package var servesDelayed: UInt64 = 0
    /// Times that the rate limit delayed bulk data.
    package var rateLimited: UInt64 = 0
    /// The current number of links.
    package var links = 0
    package var openStreams = 0

    package func dropped(_ cause: DatagramDrop) -> UInt64 { datagramDrops[cause] ?? 0 }

    /// Adds the records and rekeys of one link, which counts them itself.
    mutating func add(_ link: Link) {
        let (sent, received) = (link.machine.sent, link.machine.received)
        recordsOut += sent.records
        recordsIn += received.records
        rekeys += sent.rekeys
    }

    mutating func count(service name: String, _ change: (inout Service) -> Void) {
        let isKnown = services[name] != nil || services.count < WireLimits.countedServicesMax
        change(&services[isKnown ? name : "other", default: Service()])
    }
}

/// The state and traffic of one link.
package struct LinkReport: Sendable, Hashable {
    /// The traffic in one direction since the link's start.
    package struct Direction: Sendable, Hashable {
        /// Bytes of encrypted records.
        package var bytes: UInt64 = 0
        package var records: UInt64 = 0
        package var rekeys: UInt64 = 0

        package init() {}

        mutating func add(_ progress: TLSSession.Progress, bytes count: Int) {
            bytes += UInt64(count)
            records += UInt64(progress.records)
            if progress.didRekey { rekeys += 1 }
        }
    }

    package var peer: PeerID
    package var address: PeerAddress
    /// Whether this node dialed.
    package var isDialer: Bool
    /// The name of the TLS cipher suite.
    package var cipher: String
    package var age: Duration
    package var openStreams: Int
    package var sent: Direction
    package var received: Direction
}
