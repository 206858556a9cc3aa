import ClusterModel
import Testing

@testable import Gossip

/// Joining in the first seconds of a node's life, and through a load balancer.
struct SeedBalancerTests {
    private static let seed = Bench.address(9)

    /// Runs a node for 100 s; returns the seconds at which it dialed its seed.
    ///
    /// A nil `answerer` fails each exchange.
    private func dials(answeredBy answerer: UInt64?) throws -> [Double] {
        var configuration = GossipConfiguration()
        configuration.seedTimeout = .seconds(30)
        var bench = try Bench(configuration: configuration, seeds: [Self.seed])
        let start = bench.now
        var (effects, dials) = (bench.handle(.join(seeds: [Self.seed])), [Double]())
        while bench.now - start < .seconds(100) {
            switch effects.popLast() {
            case .lookUpSeeds: effects += bench.handle(.seedsResolved([Self.seed]))
            case .exchange(let id, Self.seed, nil, _):
                dials.append((bench.now - start).inSeconds)
                effects += bench.handle(
                    answerer.map { .exchangeAnswered(id, Self.state(of: $0)) } ?? .exchangeFailed(id))
            case .send(let bytes, _):
                // Answer pings so that the member stays alive.
                for case .ping(let payload) in try GossipCodec.decode(bytes) {
                    effects += bench.receive([.ack(incarnation: 0, payload, seenAt: nil)], from: answerer ?? 0)
                }
            case .some: break
            case nil:
                bench.now = try #require(bench.wakeAt)
                effects = bench.handle(.timer)
            }
        }
        return dials
    }

    private static func state(of peer: UInt64) -> [UInt8] {
        let entry = StateMessage.Entry(
            state: .alive, alive: Bench.alive(peer), load: LoadRecord(), loadAge: 0, cacheSummary: CacheSummary())
        return StateMessage(sender: PeerID(rawValue: peer), bootID: 10, entries: [entry]).encoded()
    }

    @Test func `a lone node retries without backoff until its seed timeout`() throws {
        let dials = try dials(answeredBy: nil)
        #expect(dials.count { $0 < 30 } == 120)
        #expect((3...7).contains(dials.count { $0 >= 30 }))
    }

    @Test func `a seed is redialed eight times if the answering node advertises another address`() throws {
        #expect(try dials(answeredBy: 2) == [0, 0.25, 0.75, 1.75, 3.75, 7.75, 15.75, 31.75, 63.75])
        #expect(try dials(answeredBy: 9) == [0])
    }

    @Test func `a member that has left is hidden after a while, and a dead one is not`() throws {
        var bench = try Bench(peers: [2, 3])
        _ = bench.receive([Bench.claim(.left, 2, by: 2)], from: 2)
        _ = bench.run(for: .seconds(60))
        let states = [61, 59].map { bench.node.members(leftWithin: .seconds($0), at: bench.now).map(\.state) }
        #expect(states == [[.alive, .left, .dead], [.alive, .dead]])
    }

    @Test func `unplaced steps are gossiped, and cost bytes only while there are some`() throws {
        var payload = GossipCodecTests.payload
        let plain = GossipCodec.encode([GossipRecord.ping(payload)])
        payload.load.unplaced = UnplacedSteps(["arm64": 3, "loong64": 100, "other": 1])
        let bytes = GossipCodec.encode([GossipRecord.ping(payload)])
        #expect(try GossipCodec.decode(bytes) == [.ping(payload)] && bytes.count == plain.count + 8)
        #expect(payload.load.unplaced.counts == ["arm64": 3, "loong64": 96])
        #expect(payload.load.differsSignificantly(after: GossipCodecTests.load))
    }

    @Test func `a node's memory and the needs of its steps are gossiped, rounded up to MiB`() throws {
        var payload = GossipCodecTests.payload
        payload.load.memory = NodeMemory(totalBytes: (7 << 30) + 1, untrustedBytes: 1 << 30)
        payload.load.demand.add(bytes: 200 << 20, cpus: 0.25, isRunning: false)
        payload.load = payload.load.rounded
        #expect(try GossipCodec.decode(GossipCodec.encode([GossipRecord.ping(payload)])) == [.ping(payload)])
        #expect(payload.load.memory?.totalBytes == 7_169 << 20 && payload.load.demand.queuedCPUs == 0.25)
        #expect(payload.load.differsSignificantly(after: GossipCodecTests.load))
    }
}
