/// The counters of a node's membership protocol since its start, as `status` shows them.
package struct GossipCounters: Hashable, Sendable, Codable {
    /// Probes of any purpose that started, and those that failed.
    package var probes: UInt64 = 0
    package var probesFailed: UInt64 = 0
    /// Probes that were answered only through a relay, or only over TCP.
    package var probesRelayed: UInt64 = 0
    package var probesByStream: UInt64 = 0
    /// This node's private accusations, and those that a confirmer or the accused cleared.
    package var accusations: UInt64 = 0
    package var accusationsCleared: UInt64 = 0
    /// Members that became suspect, refuted, died or returned in this node's table.
    package var suspicions: UInt64 = 0
    package var refutations: UInt64 = 0
    package var deaths: UInt64 = 0
    package var returns: UInt64 = 0
    /// Times that this node had to refute an accusation of itself.
    package var ownRefutations: UInt64 = 0
    /// Times that this node's event loop was late.
    package var stalls: UInt64 = 0
    package var seedLookUps: UInt64 = 0
    /// Times that this node reclaimed its identity from a clone with a higher boot ID.
    package var bootsTaken: UInt64 = 0
    package var antiEntropy = AntiEntropyRounds()
    package var received = Datagrams()
    package var sent = Datagrams()
    package var sentBytes = Classes()
    package var dropped = Drops()

    package struct Datagrams: Hashable, Sendable, Codable {
        package var datagrams: UInt64 = 0
        /// Plaintext bytes.
        package var bytes: UInt64 = 0
    }

    /// Differences between two tables, by repair method.
    package struct AntiEntropyRounds: Hashable, Sendable, Codable {
        package var differencesSeen: UInt64 = 0
        package var byDatagrams: UInt64 = 0
        package var byStream: UInt64 = 0
        package var mapRootDifferences: UInt64 = 0
    }

    /// Plaintext bytes by traffic class.
    package struct Classes: Hashable, Sendable, Codable {
        package var probing: UInt64 = 0
        package var membership: UInt64 = 0
        package var load: UInt64 = 0
        package var user: UInt64 = 0
        package var repair: UInt64 = 0
        package var direct: UInt64 = 0
    }

    /// Dropped input and output, by cause.
    package struct Drops: Hashable, Sendable, Codable {
        /// Malformed datagrams and state messages.
        package var malformed: UInt64 = 0
        /// Datagrams with an outdated boot ID.
        package var oldBoot: UInt64 = 0
        /// Datagrams with this node's own identity.
        package var ownIdentity: UInt64 = 0
        /// Requests above the limit per datagram.
        package var questions: UInt64 = 0
        /// Indirect probes above the limit of concurrent ones.
        package var relays: UInt64 = 0
        /// Members that did not fit the table.
        package var members: UInt64 = 0
        /// Own or forwarded user records that were dropped from the full queue.
        package var userRecords: UInt64 = 0
        /// Records that exceed this node's packet limit.
        package var tooLong: UInt64 = 0
        /// Datagrams that the token bucket delayed.
        package var heldBack: UInt64 = 0
        /// Direct datagrams to members that are not up.
        package var directs: UInt64 = 0
        /// Datagrams that the kernel refused.
        package var sendsFailed: UInt64 = 0
    }
}

/// The number of objects of each kind that a membership keeps in memory; each is bounded.
package struct GossipFootprint: Hashable, Sendable {
    package var members = 0
    package var suspicions = 0
    package var probes = 0
    package var relayedProbes = 0
    package var exchanges = 0
    /// Queued broadcasts, by class.
    package var membershipBroadcasts = 0
    package var loadBroadcasts = 0
    package var userBroadcasts = 0
}

extension Membership {
    package var footprint: GossipFootprint {
        let updates = local.outbox.dissemination.counts
        return GossipFootprint(
            members: local.table.count, suspicions: local.table.suspicions.count, probes: detector.prober.probes.count,
            relayedProbes: detector.prober.relayed.active.count, exchanges: antiEntropy.count,
            membershipBroadcasts: updates[0], loadBroadcasts: updates[1], userBroadcasts: updates[2])
    }

    /// The maximum number of queued user records.
    package static var userBroadcastsMax: Int { Dissemination.userItemsMax }
    /// The maximum number of concurrent relayed probes.
    package static var relayedProbesMax: Int { RelayedProbes.countMax }
}
