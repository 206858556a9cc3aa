import ClusterModel
import Testing

@testable import CacheMap

extension [MapExchange.Effect] {
    fileprivate var fetches: [[UInt8]] {
        compactMap { if case .fetch(_, _, let bytes) = $0 { bytes } else { nil } }
    }
}

/// Tests the detection of differing replicas, and the interval between checks.
struct DifferenceTests {
    private let one = PeerID(rawValue: 1)

    private func join(_ exchange: inout MapExchange, _ ids: ClosedRange<UInt64>) {
        for id in ids {
            _ = exchange.handle(
                .member(PeerID(rawValue: id), isLive: true, bootID: 1, clusterSize: ids.count + 1), at: start)
        }
    }

    @Test func `differing roots are checked every quarter period, and by stream after two periods`() throws {
        var exchange = try mapExchange(keys: 0..<10)
        join(&exchange, 1...1)
        let request = DigestMessage.summaryRequest.encoded()
        func differs(_ milliseconds: Int64) -> (requests: Int, streams: Int) {
            let effects = exchange.handle(.rootDiffers(one), at: start + .milliseconds(milliseconds))
            return (effects.directs.count, effects.fetches.count { $0 == request })
        }
        let counts = [0, 249, 250, 499, 500].map { differs($0).requests }
        #expect(counts == [1, 0, 1, 0, 1])
        let lasting = [1_000, 2_000, 2_001, 4_000, 6_000, 8_000, 10_000, 10_001, 10_002].map { differs($0).streams }
        #expect(lasting == [0, 0, 1, 0, 0, 0, 0, 1, 0], "at once after two periods, and then each eight")
        // After more than two periods without a difference, the next one counts as new.
        let anew = [12_003, 14_003, 14_004].map { differs($0).streams }
        #expect(anew == [0, 0, 0])
        let much = [18_500, 20_500, 20_501].map { differs($0).streams }
        #expect(much == [0, 0, 1])
        #expect(exchange.counters.rootDifferences == 20)
    }

    @Test func `equal buckets get no response, and differing ones get their summaries in rotation`() throws {
        var exchange = try mapExchange(keys: 0..<10)
        join(&exchange, 1...100)
        for id in 1...100 as ClosedRange<UInt64> {
            let delta = MapDelta(
                epoch: 1, sequence: 1, root: UInt32(truncatingIfNeeded: MapPosition.mix(5)), isPartial: false,
                adds: [5], removes: [])
            _ = exchange.handle(.delivered(DigestMessage.delta(delta).encoded(), from: PeerID(rawValue: id)), at: start)
        }
        let same = exchange.handle(
            .direct(DigestMessage.buckets(exchange.bucketRoots()).encoded(), from: one), at: start)
        #expect(same.directs.isEmpty)
        let nothing = DigestMessage.buckets([UInt32](repeating: 0, count: 32)).encoded()
        var received: Set<PeerID> = []
        for round in 1...3 {
            let answers = exchange.handle(.direct(nothing, from: one), at: start).directs
            #expect(answers.count == 1 && answers[0].count <= 1_000)
            guard case .summaries(let summaries) = try DigestMessage(decoding: answers[0]) else { continue }
            #expect(summaries.count == 41)
            received.formUnion(summaries.map(\.owner))
            #expect(received.count == min(101, round * 41))
        }
        // For one differing bucket, only its members are sent.
        var one = exchange.bucketRoots()
        one[MapExchange.bucket(of: ownID)] ^= 1
        let few = exchange.handle(
            .direct(DigestMessage.buckets(one).encoded(), from: PeerID(rawValue: 2)), at: start
        ).directs
        guard case .summaries(let summaries)? = try few.first.map({ try DigestMessage(decoding: $0) }) else {
            Issue.record("no summaries")
            return
        }
        #expect(summaries.allSatisfy { MapExchange.bucket(of: $0.owner) == MapExchange.bucket(of: ownID) })
        #expect(summaries.contains { $0.owner == ownID } && summaries.count < 41)
    }

    @Test(arguments: [(128, 128), (129, 1)])
    func `a stream comparison in a large cluster returns only the buckets that differ`(size: Int, count: Int) throws {
        var (reader, peer) = (try mapExchange(), try mapExchange())
        let others = 1...UInt64(size - 1)
        join(&reader, others)
        join(&peer, others)
        let delta = MapDelta(
            epoch: 1, sequence: 1, root: UInt32(truncatingIfNeeded: MapPosition.mix(5)), isPartial: false, adds: [5],
            removes: [])
        // The reader misses the delta of a member that is alone in its bucket.
        let owners = others.map { PeerID(rawValue: $0) }
        let buckets = Dictionary(grouping: owners + [ownID]) {
            MapExchange.bucket(of: $0, count: DigestMessage.streamBucketCount)
        }
        let missed = try #require(owners.first { buckets.values.contains([$0]) })
        for owner in owners {
            let event = MapExchange.Event.delivered(DigestMessage.delta(delta).encoded(), from: owner)
            _ = peer.handle(event, at: start)
            if owner != missed { _ = reader.handle(event, at: start) }
        }
        for seconds in [0, 2] { _ = reader.handle(.rootDiffers(one), at: start + .seconds(seconds)) }
        let request = try #require(reader.handle(.rootDiffers(one), at: start + .seconds(3)).fetches.first)
        var received: [MapSummary] = []
        for case .answer(_, let parts?) in peer.handle(.requested(token: 1, request), at: start) {
            if case .summaries(let summaries) = try DigestMessage(decoding: parts[0]) { received += summaries }
        }
        #expect(received.count == count && received.contains { $0.owner == missed })
    }

    @Test(arguments: [(128, 1, false), (129, 1, true), (129, 600, false)])
    func `a large cluster does not leave a small removal to repair`(size: Int, keys: Int, isUrgent: Bool) throws {
        var exchange = try mapExchange(keys: 0..<2_000)
        join(&exchange, 1...UInt64(size - 1))
        var urgencies: Set<Bool> = []
        for case .publish(_, let urgency) in exchange.handle(.removed((0..<keys).map { mapKey($0) }), at: start) {
            urgencies.insert(urgency)
        }
        #expect(urgencies == [isUrgent])
    }

    @Test func `a stream message that is not a request is reset and counted`() throws {
        var exchange = try mapExchange()
        for (token, bytes) in [(1, [99]), (2, DigestMessage.summaries([]).encoded())] as [(UInt64, [UInt8])] {
            let effects = exchange.handle(.requested(token: token, bytes), at: start)
            #expect(effects == [.answer(token: token, nil)] && exchange.counters.malformed == token)
        }
        for bytes in [[9, 9], DigestMessage.request(.everything).encoded()] {
            let record = exchange.handle(.delivered(bytes, from: one), at: start)
            let datagram = exchange.handle(.direct(bytes, from: one), at: start)
            #expect(record.notices.count == 1 && datagram.notices.count == 1)
        }
        #expect(exchange.counters.malformed == 6)
    }

    @Test func `the root covers the keys published by live nodes, and changes are reported`() throws {
        var empty = try mapExchange()
        #expect(empty.mapRoot == 0)
        let position = MapPosition(epoch: 1, sequence: 0, root: 0)
        join(&empty, 1...1)
        let untouched = empty.handle(.delivered(DigestMessage.moved(position).encoded(), from: one), at: start)
        #expect(untouched.isEmpty && empty.mapRoot == 0, "what is empty from its start is the same as nothing")
        #expect(empty.digests.usableCount == 1)
        let delta = MapDelta(
            epoch: 1, sequence: 1, root: UInt32(truncatingIfNeeded: MapPosition.mix(5)), isPartial: false, adds: [5],
            removes: [])
        let first = empty.handle(.delivered(DigestMessage.delta(delta).encoded(), from: one), at: start)
        #expect(first == [.rootChanged(empty.mapRoot)] && empty.mapRoot != 0)
        let dead = empty.handle(.member(one, isLive: false, bootID: 1, clusterSize: 1), at: start)
        #expect(dead == [.rootChanged(0)])
        let full = try mapExchange(keys: 0..<10)
        #expect(full.mapRoot == full.own.position.contribution(of: ownID))
    }
}
