package import ClusterModel

/// What the peer plane has done since its start.
package struct LinkCounters: Sendable, Hashable {
    /// Bytes of messages, without framing and sealing.
    package struct Service: Sendable, Hashable {
        package var bytesIn: UInt64 = 0
        package var bytesOut: UInt64 = 0
        package var streamsOpened: UInt64 = 0
        package var streamsAccepted: UInt64 = 0
    }

    package var services: [String: Service] = [:]
    package var datagramsIn: UInt64 = 0
    package var datagramsOut: UInt64 = 0
    /// Bytes of sealed datagrams.
    package var datagramBytesIn: UInt64 = 0
    package var datagramBytesOut: UInt64 = 0
    /// Datagrams that went no further, by cause.
    package var datagramDrops: [DatagramDrop: UInt64] = [:]
    /// Taken, but sealed with a key in its grace.
    package var datagramsUnderRetiredKey: UInt64 = 0
    /// The kernel did not take them.
    package var datagramsUnsent: UInt64 = 0
    package var handshakesCompleted: UInt64 = 0
    package var handshakesFailed: UInt64 = 0
    /// Connections closed because too many were pending.
    package var handshakesRefused: UInt64 = 0
    /// Of those that failed: without this cluster's key, and given up as too slow.
    package var handshakesWithWrongKey: UInt64 = 0
    package var handshakesTimedOut: UInt64 = 0
    package var linksBroken: UInt64 = 0
    /// Of those that broke: by a record that was not the next one, by a rule that the peer broke, by silence.
    package var linksDamaged: UInt64 = 0
    package var linksViolated: UInt64 = 0
    package var linksSilent: UInt64 = 0
    /// Records of all links, and keys that they took after their first.
    package var recordsIn: UInt64 = 0
    package var recordsOut: UInt64 = 0
    package var rekeys: UInt64 = 0
    /// Streams of content that had to wait until others were served.
    package var servesDelayed: UInt64 = 0
    /// Times that the rate limit held content back.
    package var rateLimited: UInt64 = 0
    /// Now.
    package var links = 0
    package var openStreams = 0

    package func dropped(_ cause: DatagramDrop) -> UInt64 { datagramDrops[cause] ?? 0 }

    /// Adds the records and keys of one link, which counts them itself.
    mutating func add(_ link: Link) {
        let (sent, received) = (link.machine.sent, link.machine.received)
        recordsOut += sent.records
        recordsIn += received.records
        rekeys += sent.rekeys + received.rekeys
    }

    mutating func drop(_ cause: DatagramDrop) { datagramDrops[cause, default: 0] += 1 }

    mutating func count(service name: String, _ change: (inout Service) -> Void) {
        let isKnown = services[name] != nil || services.count < WireLimits.countedServicesMax
        change(&services[isKnown ? name : "other", default: Service()])
    }
}

/// What one link to a peer is and has moved.
package struct LinkReport: Sendable, Hashable {
    /// One direction, since the link's start.
    package struct Direction: Sendable, Hashable {
        /// Bytes of records, sealed.
        package var bytes: UInt64 = 0
        package var records: UInt64 = 0
        package var rekeys: UInt64 = 0

        package init() {}
    }

    package var peer: PeerID
    package var address: PeerAddress
    /// Whether this node dialed.
    package var isDialer: Bool
    /// The cipher's name, for people.
    package var cipher: String
    package var age: Duration
    package var openStreams: Int
    package var sent: Direction
    package var received: Direction
}
