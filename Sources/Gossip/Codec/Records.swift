package import ClusterModel

/// A member's announcement of itself: its metadata, boot ID and incarnation.
package struct AliveRecord: Hashable, Sendable {
    var id: PeerID
    var bootID: UInt64
    var incarnation: UInt32
    var metadata: MemberMetadata

    func encode(into writer: inout ByteWriter) {
        writer.append(id.rawValue)
        writer.append(bootID)
        writer.append(incarnation)
        metadata.encode(into: &writer)
    }
}

extension AliveRecord {
    init(_ member: Member) {
        self.init(id: member.id, bootID: member.bootID, incarnation: member.incarnation, metadata: member.metadata)
    }

    /// The short form without metadata, for members that already have it.
    var refutation: GossipRecord { .refute(id, bootID: bootID, incarnation: incarnation) }

    init(from reader: inout ByteReader) throws(CodecError) {
        id = PeerID(rawValue: try reader.read())
        bootID = try reader.read()
        incarnation = try reader.read()
        metadata = try MemberMetadata(from: &reader)
    }
}

/// A broadcast statement that a member is suspect, dead or has left.
///
/// For `left`, the accuser is the member itself.
package struct MemberClaim: Hashable, Sendable {
    enum Kind: Hashable, Sendable { case suspect, dead, left }

    var kind: Kind
    var subject: PeerID
    var bootID: UInt64
    var incarnation: UInt32
    var accuser: PeerID
    var evidence = Suspicion.Evidence.noAnswer
    /// The number of nodes that had failed to reach the subject.
    var accusers: UInt8 = 1
}

extension MemberClaim {
    init(_ kind: Kind, _ member: Member, by accuser: PeerID) {
        self.init(
            kind: kind, subject: member.id, bootID: member.bootID, incarnation: member.incarnation, accuser: accuser)
    }
}

/// A report of a failed probe that is sent only to a few confirmers.
package struct Accusation: Hashable, Sendable {
    var subject: PeerID
    var bootID: UInt64
    var incarnation: UInt32
    var evidence: Suspicion.Evidence
}

extension Accusation {
    init(_ member: Member, evidence: Suspicion.Evidence) {
        self.init(
            subject: member.id, bootID: member.bootID, incarnation: member.incarnation, evidence: evidence)
    }
}

/// An opaque broadcast of the layer above, identified by origin, boot ID and sequence number.
package struct UserRecord: Hashable, Sendable {
    var origin: PeerID
    var bootID: UInt64
    var sequence: UInt32
    var bytes: [UInt8]
    /// Whether it is pushed at once; otherwise it is batched at every hop.
    var isUrgent = true
}

/// The body of a ping or an ack: a summary of the sender's table, and its load.
package struct ProbePayload: Hashable, Sendable {
    /// A random number that the ack repeats, so that a stale or forged ack matches no probe.
    var number: UInt32
    /// XOR over the members that are up; see `MemberTable.stateHash`.
    var stateHash: UInt64
    /// The number of members that are up in the sender's table, including the sender.
    var upCount: UInt16
    /// The root hash over the cache maps that the sender knows.
    var mapRoot: UInt32
    var load: LoadRecord

    func encode(into writer: inout ByteWriter) {
        writer.append(number)
        writer.append(stateHash)
        writer.append(upCount)
        writer.append(mapRoot)
        load.encode(into: &writer)
    }
}

extension ProbePayload {
    init(from reader: inout ByteReader) throws(CodecError) {
        number = try reader.read()
        stateHash = try reader.read()
        upCount = try reader.read()
        mapRoot = try reader.read()
        load = try LoadRecord(from: &reader)
    }
}

/// A member's entry in a table, without metadata.
package struct MemberStatus: Hashable, Sendable {
    var id: PeerID
    var bootID: UInt64
    var incarnation: UInt32
    var state: Member.State
}

extension MemberStatus {
    /// The relation of a peer's status of a member to the local one.
    enum Difference: Hashable, Sendable {
        case same, newer, older
        /// The boot IDs differ and one side has a tombstone; only the full record can resolve that.
        case otherBoot
        /// The member is dead locally, and at the peer either up or dead with an older incarnation.
        case deadHere
        case deadThere, leftThere
    }

    func difference(from known: Member) -> Difference {
        let (theirs, ours) = ((bootID, incarnation), (known.bootID, known.incarnation))
        if bootID != known.bootID, !known.isUp || state == .dead || state == .left { return .otherBoot }
        if theirs > ours { return .newer }
        if theirs < ours { return known.state == .dead ? .deadHere : .older }
        switch (known.state, state) {
        case (.left, .left), (.dead, .dead): return .same
        case (_, .left): return .leftThere
        case (.left, _): return .older
        case (.dead, _): return .deadHere
        case (_, .dead): return .deadThere
        case (.alive, _), (.suspect, _): return .same
        }
    }
}

/// One record of a datagram.
package enum GossipRecord: Hashable, Sendable {
    /// Whether the record makes the receiver send a datagram.
    var needsReply: Bool {
        switch self {
        case .ping, .indirectProbe, .accuse, .buckets, .want: true
        default: false
        }
    }

    /// Whether the record is retransmitted as often as a membership update.
    var isHurried: Bool {
        if case .user(let user) = self { user.isUrgent } else { true }
    }

    /// Whether the record bypasses the rate limit, because a late refutation gets a member declared dead.
    var isUrgent: Bool {
        switch self {
        case .refute, .claim: true
        default: false
        }
    }

    /// Requests an ack to the source address.
    case ping(ProbePayload)
    /// `seenAt` is the ping's source address if its sender does not advertise that address.
    case ack(incarnation: UInt32, ProbePayload, seenAt: PeerAddress?)
    /// A short ack without payload, for an unadvertised and possibly spoofed address.
    ///
    /// It is never longer than a ping.
    case echo(number: UInt32, incarnation: UInt32, seenAt: PeerAddress?)
    /// Asks the receiver to probe `subject` and to reply with a vouch or nack for `number`.
    case indirectProbe(number: UInt32, subject: PeerID)
    /// The subject answered the relay with this boot ID and incarnation.
    case vouch(number: UInt32, bootID: UInt64, incarnation: UInt32)
    /// The subject did not answer the relay.
    ///
    /// The nack shows that the relay is reachable.
    case nack(number: UInt32)
    /// Asks the receiver to probe the subject and to reply with `confirm` or `clear`.
    case accuse(Accusation)
    /// The sender cannot reach the subject either.
    case confirm(Accusation)
    /// The subject answered the sender with this boot ID and incarnation.
    case clear(subject: PeerID, bootID: UInt64, incarnation: UInt32)
    case alive(AliveRecord)
    /// The subject is alive with a higher incarnation and unchanged metadata.
    case refute(PeerID, bootID: UInt64, incarnation: UInt32)
    case claim(MemberClaim)
    /// A member's load, and its age when the record was sent.
    case load(PeerID, bootID: UInt64, LoadRecord, age: Duration)
    case user(UserRecord)
    /// The sender's cache summary.
    case cacheSummary(CacheSummary)
    /// The bucket hashes of the sender's table, for finding differences.
    case buckets([UInt32])
    /// The sender's statuses in one of `of` buckets.
    case bucket(index: UInt16, of: UInt16, [MemberStatus])
    /// Requests the alive records of these members.
    case want([PeerID])
    /// An opaque record of the layer above, for the receiver only.
    case direct([UInt8])
}

extension GossipRecord {
    /// Creates the record that updates another table to this state of the member.
    init(describing member: Member, by sender: PeerID) {
        switch member.state {
        case .alive, .suspect: self = .alive(AliveRecord(member))
        case .dead: self = .claim(MemberClaim(.dead, member, by: sender))
        case .left: self = .claim(MemberClaim(.left, member, by: member.id))
        }
    }
}
