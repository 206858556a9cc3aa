import CacheMap
import ClusterModel
import OCI
import Testing

@testable import Cluster
@testable import ClusterCache
@testable import Daemon
@testable import Gossip

/// The bounds on remembered members and on recorded key uses.
struct KnownMembersTests {
    private func member(_ number: Int, _ state: Member.State) -> Member {
        Member(
            id: PeerID(rawValue: UInt64(number)), bootID: 1, incarnation: 0, state: state,
            metadata: MemberMetadata(name: "n\(number)", address: PeerAddress(host: "h", port: 1)), load: LoadRecord())
    }

    private func name(_ number: Int, _ known: KnownMembers) -> String? {
        known.members[PeerID(rawValue: UInt64(number))]?.name
    }

    @Test func `of 5,000 departed members the latest 4,096 keep their names, as do all live ones`() {
        var known = KnownMembers(selfID: PeerID(rawValue: 1))
        for number in 1...5_000 {
            known.update(member(number, .alive))
            if number > 10 { known.update(member(number, number % 2 == 0 ? .dead : .left)) }
        }
        #expect(known.members.count == 10 + 4_096)
        #expect((1...10).allSatisfy { name($0, known) == "n\($0)" })
        #expect(name(904, known) == nil && name(905, known) == "n905")
        // A member that returns is dropped last once it is down again; a suspect counts as up.
        known.update(member(905, .suspect))
        known.update(member(906, .left))
        known.update(member(6_000, .dead))
        known.update(member(6_001, .dead))
        #expect(name(905, known) == "n905" && name(906, known) == nil && name(907, known) == "n907")
    }

    @Test func `the sorted lists of peers follow every change of members and stalls`() {
        var (known, random) = (KnownMembers(selfID: PeerID(rawValue: 1)), SplitMix64(seed: 1))
        for _ in 0..<500 {
            var changed = member(Int(random.next() % 20), [.alive, .alive, .suspect, .dead][Int(random.next() % 4)])
            if random.next() % 8 == 0 { changed.load.flags = .transfersStall }
            if random.next() % 8 == 0 { known.stalls.peers = [changed.id] } else { known.update(changed) }
            let up = known.members.values.filter { $0.isUp && $0.id.rawValue != 1 }.sorted { $0.id < $1.id }
            let live = up.filter(known.stalls.allows)
            #expect(known.up.members == up && known.live.members == live && known.live.ids == live.map(\.id))
            #expect(known.live[changed.id] == live.first { $0.id == changed.id })
        }
    }

    @Test func `a key's use is recorded once per minute, and whenever the clock was set back`() {
        var uses = UseThrottle()
        let (key, other) = (CacheKey(Digest.of(Array("a".utf8))), CacheKey(Digest.of(Array("b".utf8))))
        let due = [1_000, 1_000, 1_059, 1_060, 1_119, 500, 501, 560].map { uses.isDue(key, at: $0) }
        #expect(due == [true, false, false, true, false, true, false, true])
        let first = uses.isDue(other, at: 560)
        #expect(first)
    }
}
