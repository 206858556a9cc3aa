package import ClusterModel

/// A change of a member, with the member's new state.
package struct MemberChange: Hashable, Sendable {
    package var kind: Kind
    package var member: Member

    package init(kind: Kind, member: Member) {
        self.kind = kind
        self.member = member
    }

    package enum Kind: String, Sendable, Hashable {
        case joined
        /// The same node came back with a higher boot ID.
        case restarted
        /// Metadata changed.
        case updated
        case suspected
        /// A suspect refuted.
        case refuted
        case died
        /// A dead member is alive again, because a partition healed.
        case returned
        case left
        /// Load record changed.
        case load
        /// The cache summary changed.
        case cacheSummary = "holdings"
        /// The condition changed: stalled, reachable only over TCP, or healthy again.
        case condition
    }
}

extension MemberChange {
    /// Creates the change that removes a member from the view of a process that has relinquished its identity.
    package init(leaving member: Member) {
        kind = .left
        self.member = member
        self.member.state = .left
    }
}

/// An event of the protocol that an operator should know about.
package enum GossipNotice: Hashable, Sendable {
    /// A seed has stopped answering or never answered; it is retried forever.
    case seedUnreachable(PeerAddress)
    /// A seed answered, after failures or for the first time.
    case seedReached(PeerAddress, PeerID)
    /// Another process uses this node's ID with a higher boot ID, because the root directory was cloned.
    case identityConflict(PeerAddress)
    /// The process at this address keeps the identity; this one stops sending.
    case identityRelinquished(PeerAddress)
    /// This node's event loop was paused or overloaded for about this long; its probes were discarded.
    case eventLoopStalled(Duration)
    /// User records were dropped unsent because the queue was full.
    case userRecordsDropped(Int)
    /// Members see this node's datagrams come from an address that it does not advertise.
    case advertisedAddressDiffers(seenAt: PeerAddress)
    /// This node's UDP is blocked while TCP works.
    case datagramsBlocked
    /// The table is full of live members, so new members are ignored.
    case tableFull(members: Int)
    /// A malformed datagram or state message was dropped.
    case malformed(from: PeerAddress?, CodecError)
}
