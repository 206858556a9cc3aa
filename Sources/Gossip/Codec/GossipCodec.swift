package import ClusterModel

/// Encodes datagrams as records of type (1 byte), length (varint) and body.
///
/// The encrypted envelope carries the sender, its boot ID and the format version. Unknown record types are skipped, so
/// a later release can add some.
package enum GossipCodec {
    /// The format version of state messages.
    static let version: UInt8 = 1
    /// The type and up to two bytes of length.
    static let frameBytesMax = 3
    /// The size of a framed ping.
    static let pingBytes = 32
    /// The size of a framed vouch.
    static let vouchBytes = 18
    /// A datagram with more records is dropped.
    static let recordsMax = 128
    /// The maximum number of records per datagram that get a reply; the rest are ignored.
    ///
    /// SWIM has no such bound, so it would amplify a reflected or hostile datagram.
    static let requestsMax = 8
    /// The same limit for a source address that the sender does not advertise.
    ///
    /// Each reply costs a header and an envelope.
    static let unverifiedRequestsMax = 1
    /// Ages are sent in hundredths of a second and saturate at 655 s.
    private static let ageUnitNanoseconds: Int64 = 10_000_000

    /// Encodes a record with its frame.
    static func encode(_ record: GossipRecord) -> [UInt8] {
        var body = ByteWriter(capacity: 128)
        let type = encodeBody(record, into: &body)
        var writer = ByteWriter(capacity: body.bytes.count + frameBytesMax)
        writer.append(type.rawValue)
        writer.appendBlock(body.bytes)
        return writer.bytes
    }

    package static func encode(_ records: [GossipRecord]) -> [UInt8] { records.flatMap { encode($0) } }

    package static func decode(_ bytes: [UInt8]) throws(CodecError) -> [GossipRecord] {
        var reader = ByteReader(bytes)
        var records: [GossipRecord] = []
        var seen = 0
        while reader.remaining > 0 {
            seen += 1
            guard seen <= recordsMax else { throw .outOfRange(field: "records") }
            let type: UInt8 = try reader.read()
            var body = try reader.readNested("record", limit: 65_507)
            guard let known = RecordType(rawValue: type) else { continue }
            records.append(try decodeBody(of: known, from: &body))
            try body.finish()
        }
        return records
    }

    private enum RecordType: UInt8 {
        case ping = 1, ack, indirectProbe, vouch, nack, alive, suspect, dead, left, load, user, cacheSummary, direct,
            accuse,
            confirm, clear, refute, buckets, bucket, want, batchedUser, echo
    }

    private static func encodeBody(_ record: GossipRecord, into writer: inout ByteWriter) -> RecordType {
        switch record {
        case .ping(let payload):
            payload.encode(into: &writer)
            return .ping
        case .ack(let incarnation, let payload, let seenAt):
            writer.append(incarnation)
            payload.encode(into: &writer)
            if let seenAt { writer.append(seenAt) }
            return .ack
        case .echo(let number, let incarnation, let seenAt):
            writer.append(number)
            writer.append(incarnation)
            if let seenAt { writer.append(seenAt) }
            return .echo
        case .indirectProbe(let number, let subject):
            writer.append(number)
            writer.append(subject.rawValue)
            return .indirectProbe
        case .vouch(let number, let bootID, let incarnation):
            writer.append(number)
            writer.append(bootID)
            writer.append(incarnation)
            return .vouch
        case .nack(let number):
            writer.append(number)
            return .nack
        case .alive(let alive):
            alive.encode(into: &writer)
            return .alive
        case .claim(let claim):
            encode(claim.subject, claim.bootID, claim.incarnation, into: &writer)
            writer.append(claim.accuser.rawValue)
            writer.append(claim.evidence.rawValue)
            writer.append(claim.accusers)
            switch claim.kind {
            case .suspect: return .suspect
            case .dead: return .dead
            case .left: return .left
            }
        case .accuse(let accusation):
            encode(accusation, into: &writer)
            return .accuse
        case .confirm(let accusation):
            encode(accusation, into: &writer)
            return .confirm
        case .clear(let subject, let bootID, let incarnation):
            encode(subject, bootID, incarnation, into: &writer)
            return .clear
        case .refute(let id, let bootID, let incarnation):
            encode(id, bootID, incarnation, into: &writer)
            return .refute
        case .buckets(let hashes):
            for hash in hashes { writer.append(hash) }
            return .buckets
        case .bucket(let index, let count, let statuses):
            writer.append(index)
            writer.append(count)
            for status in statuses {
                encode(status.id, status.bootID, status.incarnation, into: &writer)
                writer.append(status.state.rawValue)
            }
            return .bucket
        case .want(let ids):
            ids.forEach { writer.append($0.rawValue) }
            return .want
        case .load(let id, let bootID, let load, let age):
            writer.append(id.rawValue)
            writer.append(bootID)
            writer.append(UInt16(clamping: age.nanoseconds / ageUnitNanoseconds))
            load.encode(into: &writer)
            return .load
        case .user(let user):
            encode(user.origin, user.bootID, user.sequence, into: &writer)
            writer.append(contentsOf: user.bytes)
            return user.isUrgent ? .user : .batchedUser
        case .cacheSummary(let cacheSummary):
            cacheSummary.encode(into: &writer)
            return .cacheSummary
        case .direct(let bytes):
            writer.append(contentsOf: bytes)
            return .direct
        }
    }

    private static func decodeBody(
        of type: RecordType, from reader: inout ByteReader
    ) throws(CodecError) -> GossipRecord {
        switch type {
        case .ping: return .ping(try ProbePayload(from: &reader))
        case .ack:
            return .ack(
                incarnation: try reader.read(), try ProbePayload(from: &reader), seenAt: try decodeSeenAt(from: &reader)
            )
        case .echo:
            return .echo(
                number: try reader.read(), incarnation: try reader.read(), seenAt: try decodeSeenAt(from: &reader))
        case .indirectProbe:
            return .indirectProbe(number: try reader.read(), subject: PeerID(rawValue: try reader.read()))
        case .vouch: return .vouch(number: try reader.read(), bootID: try reader.read(), incarnation: try reader.read())
        case .nack: return .nack(number: try reader.read())
        case .alive: return .alive(try AliveRecord(from: &reader))
        case .accuse: return .accuse(try decodeAccusation(from: &reader))
        case .confirm: return .confirm(try decodeAccusation(from: &reader))
        case .clear:
            return .clear(
                subject: PeerID(rawValue: try reader.read()), bootID: try reader.read(), incarnation: try reader.read())
        case .refute:
            return .refute(
                PeerID(rawValue: try reader.read()), bootID: try reader.read(), incarnation: try reader.read())
        case .buckets:
            var hashes: [UInt32] = []
            while reader.remaining > 0 { hashes.append(try reader.read()) }
            return .buckets(hashes)
        case .bucket:
            let index: UInt16 = try reader.read()
            let count: UInt16 = try reader.read()
            guard index < count, count <= Buckets.countMax else { throw .outOfRange(field: "bucket") }
            var statuses: [MemberStatus] = []
            while reader.remaining > 0 {
                let id = PeerID(rawValue: try reader.read())
                let bootID: UInt64 = try reader.read()
                let incarnation: UInt32 = try reader.read()
                guard let state = Member.State(rawValue: try reader.read()) else { throw .invalid(field: "state") }
                statuses.append(MemberStatus(id: id, bootID: bootID, incarnation: incarnation, state: state))
            }
            return .bucket(index: index, of: count, statuses)
        case .want:
            var ids: [PeerID] = []
            while reader.remaining > 0 { ids.append(PeerID(rawValue: try reader.read())) }
            return .want(ids)
        case .suspect: return .claim(try decodeClaim(.suspect, from: &reader))
        case .dead: return .claim(try decodeClaim(.dead, from: &reader))
        case .left: return .claim(try decodeClaim(.left, from: &reader))
        case .load:
            let id = PeerID(rawValue: try reader.read())
            let bootID: UInt64 = try reader.read()
            let age: UInt16 = try reader.read()
            return .load(
                id, bootID: bootID, try LoadRecord(from: &reader), age: .nanoseconds(Int64(age) * ageUnitNanoseconds))
        case .user, .batchedUser:
            let origin = PeerID(rawValue: try reader.read())
            let bootID: UInt64 = try reader.read()
            let sequence: UInt32 = try reader.read()
            guard reader.remaining > 0, reader.remaining <= Membership.userRecordBytesMax else {
                throw .outOfRange(field: "user record")
            }
            let bytes = try reader.read(count: reader.remaining)
            return .user(
                UserRecord(
                    origin: origin, bootID: bootID, sequence: sequence, bytes: bytes, isUrgent: type == .user))
        case .cacheSummary: return .cacheSummary(try CacheSummary(from: &reader))
        case .direct:
            guard reader.remaining > 0, reader.remaining <= Membership.directRecordBytesMax else {
                throw .outOfRange(field: "direct record")
            }
            return .direct(try reader.read(count: reader.remaining))
        }
    }

    private static func decodeSeenAt(from reader: inout ByteReader) throws(CodecError) -> PeerAddress? {
        reader.remaining > 0 ? try reader.readAddress() : nil
    }

    private static func encode(
        _ id: PeerID, _ bootID: UInt64, _ number: UInt32, into writer: inout ByteWriter
    ) {
        writer.append(id.rawValue)
        writer.append(bootID)
        writer.append(number)
    }

    private static func encode(_ accusation: Accusation, into writer: inout ByteWriter) {
        encode(accusation.subject, accusation.bootID, accusation.incarnation, into: &writer)
        writer.append(accusation.evidence.rawValue)
    }

    private static func decodeAccusation(from reader: inout ByteReader) throws(CodecError) -> Accusation {
        Accusation(
            subject: PeerID(rawValue: try reader.read()), bootID: try reader.read(), incarnation: try reader.read(),
            evidence: try decodeEvidence(from: &reader))
    }

    private static func decodeEvidence(from reader: inout ByteReader) throws(CodecError) -> Suspicion.Evidence {
        guard let evidence = Suspicion.Evidence(rawValue: try reader.read()) else { throw .invalid(field: "evidence") }
        return evidence
    }

    private static func decodeClaim(
        _ kind: MemberClaim.Kind, from reader: inout ByteReader
    ) throws(CodecError) -> MemberClaim {
        MemberClaim(
            kind: kind, subject: PeerID(rawValue: try reader.read()), bootID: try reader.read(),
            incarnation: try reader.read(), accuser: PeerID(rawValue: try reader.read()),
            evidence: try decodeEvidence(from: &reader), accusers: try reader.read())
    }
}
