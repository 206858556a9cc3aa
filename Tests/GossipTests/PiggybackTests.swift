import ClusterModel
import Testing

@testable import Gossip

/// Piggybacked and pushed broadcasts: how many fit, and which bypass an empty token bucket.
struct PiggybackTests {
    private static let two = PeerID(rawValue: 2)

    private static let draining: LoadRecord = {
        var load = LoadRecord()
        load.flags = .draining
        return load
    }()

    private func sizes(_ effects: [Membership.Effect]) -> [Int] {
        effects.compactMap { if case .send(let bytes, _) = $0 { bytes.count } else { nil } }
    }

    /// Sends a ping or an ack with as many piggybacked broadcasts as fit.
    private func speak(_ bench: inout Bench, isAnswer: Bool) throws -> [Membership.Effect] {
        bench.node.local.outbox.effects.removeAll()
        if isAnswer {
            let payload = ProbePayload(
                number: 7, stateHash: bench.node.local.table.stateHash, upCount: 2, mapRoot: 0, load: LoadRecord())
            return bench.receive([.ping(payload)], from: 2)
        }
        bench.node.local.sendPing(to: try #require(bench.node.local.table[Self.two]), number: 5)
        return bench.node.local.outbox.effects
    }

    @Test(arguments: [512, 1_200, 1_400], [false, true])
    func `piggybacked broadcasts fill a datagram exactly and never exceed it`(
        limit: Int, isAnswer: Bool
    ) throws {
        var configuration = GossipConfiguration()
        configuration.packetLimit = limit
        let plaintext = limit - configuration.sealOverheadBytes
        for spare in [1, 0, -1] {
            var bench = try Bench(configuration: configuration, peers: [2])
            bench.node.local.outbox.dissemination = Dissemination(bytesPerSecond: 64_000, at: bench.now)
            let bare = try #require(try sizes(speak(&bench, isAnswer: isAnswer)).first)
            // Two records that leave `spare` bytes unused, or need one byte too many.
            let remainingBytes = plaintext - bare - spare
            for length in [remainingBytes / 2, remainingBytes - remainingBytes / 2] {
                let empty = GossipCodec.encode(
                    .user(
                        UserRecord(
                            origin: Bench.id, bootID: 10, sequence: 1, bytes: [UInt8](repeating: 7, count: length))))
                let header = empty.count - length
                _ = bench.handle(.publish([UInt8](repeating: 7, count: length - header), isUrgent: true))
            }
            let effects = try speak(&bench, isAnswer: isAnswer)
            let riders = try records(effects, to: 2).count { if case .user = $0 { true } else { false } }
            let sent = try #require(sizes(effects).first)
            #expect(riders == (spare < 0 ? 1 : 2), "\(spare) bytes over")
            #expect(sent <= plaintext && (sent == plaintext - spare) == (spare >= 0), "\(spare) bytes over")
        }
    }

    @Test(
        arguments: [
            ([.refute(two, bootID: 10, incarnation: 1)], true),
            ([Bench.claim(.suspect, 2, by: 3)], true),
            ([Bench.claim(.left, 2, by: 2)], true),
            (
                [
                    .claim(
                        MemberClaim(
                            kind: .dead, subject: two, bootID: 10, incarnation: 0, accuser: two, evidence: .refused))
                ], true
            ),
            ([.alive(Bench.alive(5))], false),
            ([.alive(Bench.alive(2, boot: 11))], false),
            ([.load(two, bootID: 10, draining, age: .zero)], false),
            ([.user(UserRecord(origin: two, bootID: 10, sequence: 1, bytes: [7]))], false),
        ] as [([GossipRecord], Bool)])
    func `an empty token bucket forwards refutations and claims, but no joins, loads or user records`(
        broadcasts: [GossipRecord], isPassedOn: Bool
    ) throws {
        for (rate, expected) in [(0, isPassedOn), (64_000, true)] {
            var bench = try Bench(peers: [2, 3, 4])
            bench.node.local.outbox.dissemination = Dissemination(bytesPerSecond: rate, at: bench.now)
            _ = bench.receive(broadcasts, from: 3)
            bench.node.local.outbox.effects.removeAll()
            bench.node.local.push(at: bench.now)
            #expect((sizes(bench.node.local.outbox.effects).count > 0) == expected, "\(rate) bytes a second")
        }
    }

    @Test func `user records that are dropped for newer ones are counted and reported`() throws {
        var bench = try Bench(peers: [2])
        var said = 0
        for number in 0..<515 {
            for case .notice(.userRecordsDropped(let count)) in bench.handle(.publish([7], isUrgent: false)) {
                #expect(number >= 512)
                said += count
            }
        }
        #expect(said == 3 && bench.node.counters.dropped.userRecords == 3)
    }
}
