package import ClusterModel

extension Membership {
    /// An input of the state machine.
    ///
    /// The current time is passed separately.
    package enum Event: Sendable {
        /// Starts the protocol, or replaces the seed addresses of a running one.
        case join(seeds: [PeerAddress])
        /// The result of `.lookUpSeeds`: the seeds' current addresses, which replace the previous ones.
        case seedsResolved([PeerAddress])
        /// An authenticated datagram: its plaintext, its source address and its sender.
        case datagram([UInt8], from: PeerAddress, sender: PeerID, bootID: UInt64)
        /// The time of the last `.wake` has come.
        ///
        /// A late or early timer is harmless.
        case timer
        /// The kernel or the network refused a datagram to this address; that counts as a failed attempt.
        case sendFailed(to: PeerAddress)
        /// The result of `.connect`.
        case connectFinished(token: UInt64, TCPProbeResult)
        /// The result of `.exchange`.
        case exchangeAnswered(ExchangeID, [UInt8])
        /// The stream for `.exchange` could not be opened, broke, or ended without an answer.
        case exchangeFailed(ExchangeID)
        /// Another member requests an exchange; the answer repeats `token`.
        case exchangeRequested(token: UInt64, [UInt8])
        /// This node's load.
        ///
        /// The protocol fills in `sequence` and its own flags.
        case loadChanged(LoadRecord)
        case cacheSummaryChanged(CacheSummary)
        /// The root hash over the cache maps that this node knows.
        case mapRootChanged(UInt32)
        case draining(Bool)
        /// New metadata of at most `MemberMetadata.encodedBytesMax` bytes, which is announced with a higher
        /// incarnation.
        case metadataChanged(MemberMetadata)
        /// A new reading of Unix time minus the monotonic clock; see `ProbeSchedule`.
        ///
        /// Any jump is harmless.
        case wallClockRead(offset: Duration)
        /// Broadcasts an opaque record of 1...`publishBytesMax` bytes, best effort.
        ///
        /// An urgent record is pushed at once; others are piggybacked, and pushed in a batch after `batchDelay`.
        /// Large clusters batch urgent records too.
        case publish([UInt8], isUrgent: Bool)
        /// Sends 1...`directBytesMax` bytes to one member in one datagram, best effort.
        case sendDirect([UInt8], to: PeerID)
        /// The result of `.bootIDNeeded`: the new boot ID is persisted, and all further datagrams carry it.
        case bootIDAdvanced(UInt64)
        /// Announces that this node leaves; `.leaveFinished` follows.
        case leave
    }

    /// An action for the shell; effects must be performed in order.
    package enum Effect: Sendable, Hashable {
        /// Send at most `datagramBytesMax` plaintext bytes.
        case send([UInt8], to: PeerAddress)
        /// Deliver `.timer` at this instant. Replaces the former wake.
        case wake(at: MonotonicInstant)
        /// Resolve the seeds' names and deliver `.seedsResolved`, without addresses if that fails.
        case lookUpSeeds
        /// Open a TCP connection, read the process's boot ID from the handshake, and close it.
        ///
        /// Deliver `.connectFinished` no later than `within`.
        case connect(token: UInt64, to: PeerAddress, peer: PeerID, within: Duration)
        /// Open a stream, send this message, and deliver the answer or the failure.
        case exchange(ExchangeID, to: PeerAddress, expecting: PeerID?, [UInt8])
        /// The answer to `.exchangeRequested`; nil resets the stream.
        case answerExchange(token: UInt64, [UInt8]?)
        case report(MemberChange)
        case notice(GossipNotice)
        /// A user record from another member, delivered once.
        case deliver([UInt8], from: PeerID)
        /// A datagram that a member sent only to this node.
        case deliverDirect([UInt8], from: PeerID)
        /// This member's map root has differed from this node's for more than 2 periods; fetch the missing digests.
        case mapRootDiffers(PeerID)
        /// The members to remember for a rejoin, most useful first.
        case persist([MemberSnapshot])
        /// Another process uses this node's identity with this boot ID; persist a higher one and deliver
        /// `.bootIDAdvanced`.
        ///
        /// Until then, peers treat the other process as this node.
        case bootIDNeeded(above: UInt64)
        /// The leave has been broadcast; the process may exit.
        case leaveFinished
    }

    /// Identifies one outgoing exchange.
    package struct ExchangeID: Hashable, Sendable {
        package let rawValue: UInt64
    }
}
