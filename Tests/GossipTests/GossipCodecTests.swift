import ClusterModel
import Testing

@testable import Gossip

struct GossipCodecTests {
    static let metadata = MemberMetadata(
        name: "builder-1", address: PeerAddress(host: "fd00::12", port: 7_946),
        platforms: ["linux/amd64", "linux/arm64/v8"],
        labels: ["zone": "a", "disk": "ssd"], version: "0.1.0", slots: 8)

    static var load: LoadRecord {
        var load = LoadRecord()
        load.sequence = 9
        load.slots = 8
        load.running = 3
        load.queued = 1
        load.cpuBusy = 200
        load.memoryFree = 3 << 32
        load.diskFree = 5 << 40
        load.flags = .draining
        load.platform = 1
        load.keySet = 0xBEEF
        return load
    }

    static var payload: ProbePayload { ProbePayload(number: 1, stateHash: 2, upCount: 64, mapRoot: 7, load: load) }

    static var cacheSummary: CacheSummary {
        var cacheSummary = CacheSummary()
        cacheSummary.cacheKeys = 70_000
        cacheSummary.cacheBytes = 1 << 40
        cacheSummary.mapEpoch = 77
        cacheSummary.mapSequence = 12
        return cacheSummary
    }

    static let records: [GossipRecord] = [
        .ping(payload),
        .ack(incarnation: 3, payload, seenAt: nil),
        .ack(incarnation: 3, payload, seenAt: PeerAddress(host: "10.9.8.7", port: 7_946)),
        .echo(number: 5, incarnation: 3, seenAt: nil),
        .echo(number: 5, incarnation: 3, seenAt: PeerAddress(host: "10.9.8.7", port: 7_946)),
        .indirectProbe(number: 4, subject: PeerID(rawValue: 6)),
        .vouch(number: 4, bootID: 5, incarnation: 6),
        .nack(number: 7),
        .alive(AliveRecord(id: PeerID(rawValue: 1), bootID: 2, incarnation: 3, metadata: metadata)),
        .claim(
            MemberClaim(
                kind: .suspect, subject: PeerID(rawValue: 1), bootID: 2, incarnation: 3, accuser: PeerID(rawValue: 4))
        ),
        .claim(
            MemberClaim(
                kind: .dead, subject: PeerID(rawValue: 1), bootID: 2, incarnation: 3, accuser: PeerID(rawValue: 4))),
        .claim(
            MemberClaim(
                kind: .left, subject: PeerID(rawValue: 1), bootID: 2, incarnation: 3, accuser: PeerID(rawValue: 1))),
        .load(PeerID(rawValue: 8), bootID: 9, load, age: .milliseconds(1_230)),
        .accuse(Accusation(subject: PeerID(rawValue: 4), bootID: 5, incarnation: 6, evidence: .accepted)),
        .confirm(Accusation(subject: PeerID(rawValue: 4), bootID: 5, incarnation: 6, evidence: .refused)),
        .clear(subject: PeerID(rawValue: 4), bootID: 5, incarnation: 6),
        .refute(PeerID(rawValue: 4), bootID: 5, incarnation: 6),
        .cacheSummary(cacheSummary),
        .direct([9, 8, 7]),
        .user(UserRecord(origin: PeerID(rawValue: 1), bootID: 2, sequence: 3, bytes: [1, 2, 3])),
        .user(UserRecord(origin: PeerID(rawValue: 1), bootID: 2, sequence: 3, bytes: [1, 2, 3], isUrgent: false)),
    ]

    static let state = StateMessage(
        sender: PeerID(rawValue: 1), bootID: 2,
        entries: [Member.State.alive, .suspect, .dead, .left].enumerated().map {
            StateMessage.Entry(
                state: $1,
                alive: AliveRecord(id: PeerID(rawValue: UInt64($0)), bootID: 1, incarnation: 2, metadata: metadata),
                load: load, loadAge: 250, cacheSummary: cacheSummary, downAge: $1 == .dead || $1 == .left ? 70_000 : 0)
        })

    @Test(arguments: records)
    func `a record survives its encoding`(record: GossipRecord) throws {
        #expect(try GossipCodec.decode(GossipCodec.encode([record])) == [record])
    }

    @Test(arguments: records)
    func `a truncated record is an error`(record: GossipRecord) {
        let bytes = GossipCodec.encode([record])
        for count in 1..<bytes.count {
            #expect(throws: CodecError.self, "\(count) of \(bytes.count) bytes") {
                try GossipCodec.decode([UInt8](bytes.prefix(count)))
            }
        }
    }

    @Test func `flipped bits give an error or another value, never a trap`() {
        let bytes = GossipCodec.encode(Self.records)
        var decoded = 0
        for bit in 0..<bytes.count * 8 {
            var broken = bytes
            broken[bit / 8] ^= 1 << UInt8(bit % 8)
            guard let datagram = try? GossipCodec.decode(broken) else { continue }
            decoded += 1
            #expect((try? GossipCodec.decode(GossipCodec.encode(datagram))) == datagram)
        }
        #expect(decoded > 0)
    }

    @Test func `random bytes give an error or a value`() {
        var random = SplitMix64(seed: 1)
        for _ in 0..<8_000 {
            let bytes = (0..<Int(random.next() % 80)).map { _ in UInt8(truncatingIfNeeded: random.next()) }
            _ = try? GossipCodec.decode(bytes)
            _ = try? StateMessage(decoding: bytes)
        }
    }

    @Test func `a state message survives its encoding, and every truncation is refused`() throws {
        let bytes = Self.state.encoded()
        #expect(try StateMessage(decoding: bytes) == Self.state)
        for count in 0..<bytes.count {
            #expect(throws: CodecError.self) { try StateMessage(decoding: [UInt8](bytes.prefix(count))) }
        }
        #expect(throws: CodecError.trailingBytes) { try StateMessage(decoding: bytes + [0]) }
    }

    @Test func `an oversized state message is cut at a member boundary`() throws {
        let entry = Self.state.entries[0]
        let large = StateMessage(
            sender: PeerID(rawValue: 1), bootID: 2, entries: Array(repeating: entry, count: 12_000))
        let bytes = large.encoded()
        #expect(bytes.count <= StateMessage.bytesMax)
        #expect(try StateMessage(decoding: bytes).entries.count > 4_000)
    }

    @Test func `a ping and an ack with load and map root have 32 and 36 bytes`() {
        #expect(GossipCodec.encode(.ping(Self.payload)).count == 32)
        #expect(GossipCodec.encode(.ack(incarnation: 1, Self.payload, seenAt: nil)).count == 36)
        #expect(GossipCodec.encode(.vouch(number: 1, bootID: 2, incarnation: 3)).count == GossipCodec.vouchBytes)
        let longest = PeerAddress(host: "255.255.255.255", port: .max)
        #expect(GossipCodec.encode(.echo(number: 1, incarnation: 2, seenAt: longest)).count <= GossipCodec.pingBytes)
    }

    @Test func `LogScale is exact up to 16 and within an eighth above`() {
        let values: [UInt64] = Array(0..<5_000) + (12..<60).map { (shift: UInt64) in (1 << shift) + 12_345 }
        for value in values {
            let read = LogScale.decode(LogScale.encode(value))
            #expect(read <= value && (value > LogScale.greatest || value - read <= value / 8), "\(value): \(read)")
            if value <= 16 { #expect(read == value) }
        }
        #expect(LogScale.decode(LogScale.encode(.max)) == LogScale.greatest)
        for code in UInt8.min ... .max { #expect(LogScale.encode(LogScale.decode(code)) == code) }
    }

    @Test func `unknown records are skipped`() throws {
        let known = GossipCodec.encode([.nack(number: 3)])
        #expect(try GossipCodec.decode([200, 2, 9, 9] + known + [201, 0]) == [.nack(number: 3)])
    }

    @Test func `a state message of an unknown version is refused`() {
        var bytes = Self.state.encoded()
        bytes[0] = 2
        #expect(throws: CodecError.invalid(field: "version")) { try StateMessage(decoding: bytes) }
    }

    @Test func `a datagram with too many records is refused`() {
        let records = Array(repeating: GossipRecord.nack(number: 1), count: GossipCodec.recordsMax + 1)
        let bytes = GossipCodec.encode(records)
        #expect(throws: CodecError.outOfRange(field: "records")) { try GossipCodec.decode(bytes) }
    }

    @Test func `metadata beyond its limit is refused with its size`() {
        var metadata = Self.metadata
        for number in 0..<20 { metadata.labels["label-\(number)"] = "0123456789" }
        do throws(GossipConfigurationError) {
            try metadata.validate()
            Issue.record("accepted")
        } catch {
            guard case .metadataTooLarge(let bytes, 320) = error else {
                Issue.record("\(error)")
                return
            }
            #expect(bytes > 320)
        }
    }

    @Test(arguments: [("", "name"), (String(repeating: "n", count: 65), "name"), ("a\nb", "name")])
    func `an invalid member name is refused`(name: String, field: String) {
        var metadata = Self.metadata
        metadata.name = name
        #expect(throws: GossipConfigurationError.metadataInvalid(field: field)) { try metadata.validate() }
    }
}
