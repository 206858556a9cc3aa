package import ClusterModel

extension MapExchange {
    /// An input of the state machine.
    ///
    /// The current time is passed separately.
    package enum Event: Sendable {
        /// Results have become durable, so their keys may be announced.
        case added([MapEntry])
        /// Results were used, which affects the keys that are published when the budget is exceeded.
        case used([MapEntry])
        /// Results will be deleted, no sooner than one protocol period from now.
        case removed([CacheKey])
        /// A gossip user record arrived from its origin's current boot.
        case delivered([UInt8], from: PeerID)
        /// A datagram arrived from a member.
        case direct([UInt8], from: PeerID)
        /// A member's ping or ack carried a different map root.
        case rootDiffers(PeerID)
        /// A member's status changed.
        ///
        /// `clusterSize` counts the live members, including this node.
        case member(PeerID, isLive: Bool, bootID: UInt64, clusterSize: Int)
        /// A message of the response to `.fetch` arrived.
        case fetched(FetchID, [UInt8])
        /// The stream of `.fetch` ended, failed, or could not be opened.
        case fetchEnded(FetchID)
        /// A member sent a request by stream.
        ///
        /// The `.answer` effect repeats `token`.
        case requested(token: UInt64, [UInt8])
        /// The time of the last `.wake` has come.
        ///
        /// Firing late or early is harmless.
        case timer
        /// A peer responded to queries that its digest caused.
        case answered(PeerID, confirmed: Int, denied: Int)
    }

    /// An action for the shell.
    ///
    /// Effects must be performed in order.
    package enum Effect: Sendable, Hashable {
        /// Gossip a user record to all members; an urgent one is sent without delay.
        case publish([UInt8], isUrgent: Bool)
        /// Send a datagram to one member.
        case direct([UInt8], to: PeerID)
        /// Open a stream, send the request, and report each response message and the end of the stream.
        case fetch(FetchID, from: PeerID, [UInt8])
        /// Cancel the fetch.
        case abandon(FetchID)
        /// Respond to `.requested` with these messages; nil resets the stream.
        case answer(token: UInt64, [[UInt8]]?)
        /// Use this root over all live nodes' digests in pings and acks.
        case rootChanged(UInt32)
        /// Persist the position for the next start.
        case save(SavedPosition)
        /// Deliver `.timer` at this instant, replacing the previous wake.
        case wake(at: MonotonicInstant)
        case asked(HaveQuery, by: PeerID)
        case answered(HaveResponse, by: PeerID)
        case notice(MapWarning)
    }

    /// Identifies an outgoing stream.
    package struct FetchID: Hashable, Sendable {
        package let rawValue: UInt64
    }
}

/// A protocol problem to report to the operator.
package enum MapWarning: Hashable, Sendable {
    case malformed(from: PeerID, CodecError)
    /// The pages do not cover the hash space, or exceed the limit per peer.
    case refused(from: PeerID)
    /// The replica's root differed from the owner's, so the whole digest is fetched again.
    case damaged(PeerID)
    /// The peer denies far more hits than its false hit rate explains.
    case unreliable(PeerID)
}

/// Protocol counters since the node started.
package struct MapCounters: Hashable, Sendable {
    package var deltasPublished: UInt64 = 0
    package var deltasReceived: UInt64 = 0
    /// Deltas that arrived out of order.
    package var gaps: UInt64 = 0
    package var rootDifferences: UInt64 = 0
    package var fetches: UInt64 = 0
    package var fetchesFailed: UInt64 = 0
    package var wholeDigests: UInt64 = 0
    package var malformed: UInt64 = 0
    package var refused: UInt64 = 0
    package var damaged: UInt64 = 0
    package var unreliable: UInt64 = 0

    package init() {}
}
