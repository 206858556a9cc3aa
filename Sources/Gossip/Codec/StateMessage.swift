package import ClusterModel

/// The full member table as one stream message; push and pull have the same format.
///
/// The encoding is version, sender ID, boot ID and count. Then follow per member: state, alive record, load record,
/// load age in hundredths of a second, cache summary, and for a tombstone its age in seconds (u32).
package struct StateMessage: Hashable, Sendable {
    /// The size limit, below the 1 MiB of a stream message.
    ///
    /// Further members are omitted; the next exchange starts at another position.
    static let bytesMax = 1_000_000
    static let membersMax = MemberTable.membersMax

    struct Entry: Hashable, Sendable {
        var state: Member.State
        var alive: AliveRecord
        var load: LoadRecord
        /// In hundredths of a second; 65,535 means unknown.
        var loadAge: UInt16
        var cacheSummary: CacheSummary
        /// The age of the tombstone in seconds; 0 for a member that is up.
        ///
        /// All nodes expire a tombstone at about the same time. If each receiver restarted its age, it would never
        /// expire.
        var downAge: UInt32 = 0

        static let ageUnknown = UInt16.max

        var isDown: Bool { state == .dead || state == .left }
        var loadAgeDuration: Duration? { loadAge == Self.ageUnknown ? nil : .milliseconds(Int64(loadAge) * 10) }
    }

    var sender: PeerID
    var bootID: UInt64
    var entries: [Entry]
}

extension StateMessage {
    package func encoded() -> [UInt8] {
        var bodies: [[UInt8]] = []
        var total = 0
        for entry in entries.prefix(Self.membersMax) {
            var body = ByteWriter(capacity: 160)
            body.append(entry.state.rawValue)
            entry.alive.encode(into: &body)
            entry.load.encode(into: &body)
            body.append(entry.loadAge)
            entry.cacheSummary.encode(into: &body)
            if entry.isDown { body.append(entry.downAge) }
            guard total + body.bytes.count + 64 <= Self.bytesMax else { break }
            total += body.bytes.count
            bodies.append(body.bytes)
        }
        var writer = ByteWriter(capacity: total + 64)
        writer.append(GossipCodec.version)
        writer.append(sender.rawValue)
        writer.append(bootID)
        writer.appendVarint(bodies.count)
        for body in bodies { writer.append(contentsOf: body) }
        return writer.bytes
    }

    package init(decoding bytes: [UInt8]) throws(CodecError) {
        guard bytes.count <= Self.bytesMax else { throw .outOfRange(field: "state") }
        var reader = ByteReader(bytes)
        guard try reader.read(UInt8.self) == GossipCodec.version else { throw .invalid(field: "version") }
        sender = PeerID(rawValue: try reader.read())
        bootID = try reader.read()
        entries = []
        for _ in 0..<(try reader.readVarint("members", limit: Self.membersMax)) {
            guard let state = Member.State(rawValue: try reader.read()) else { throw .invalid(field: "state") }
            let alive = try AliveRecord(from: &reader)
            let load = try LoadRecord(from: &reader)
            let age: UInt16 = try reader.read()
            var entry = Entry(
                state: state, alive: alive, load: load, loadAge: age, cacheSummary: try CacheSummary(from: &reader))
            if entry.isDown { entry.downAge = try reader.read() }
            entries.append(entry)
        }
        try reader.finish()
    }
}

extension StateMessage.Entry {
    /// `downSince` is the time at which the member died or left; nil while it is up.
    init(_ member: Member, downSince: MonotonicInstant? = nil, at now: MonotonicInstant) {
        let hundredths = member.loadAge(at: now).map { min($0.nanoseconds / 10_000_000, Int64(Self.ageUnknown) - 1) }
        self.init(
            state: member.state, alive: AliveRecord(member), load: member.load,
            loadAge: hundredths.map { UInt16(clamping: $0) } ?? Self.ageUnknown, cacheSummary: member.cacheSummary)
        downAge = downSince.map { UInt32(clamping: (now - $0).nanoseconds / 1_000_000_000) } ?? 0
    }

    /// Converts the entry to a claim about the member.
    func claim(_ kind: MemberClaim.Kind, by accuser: PeerID) -> MemberClaim {
        MemberClaim(
            kind: kind, subject: alive.id, bootID: alive.bootID, incarnation: alive.incarnation, accuser: accuser)
    }
}
