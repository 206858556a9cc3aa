import ClusterModel
import Testing

@testable import Gossip

/// The components of `Membership` in isolation, and their invariants.
struct PartsOfMembershipTests {
    private static let two = PeerID(rawValue: 2)
    private static func after(_ seconds: Double) -> MonotonicInstant { .zero + .seconds(seconds) }

    /// The local state, with boot ID 10 and incarnation 2; then the peer's boot ID, incarnation and state.
    @Test(
        arguments: [
            (.alive, 10, 2, .alive, .same), (.suspect, 10, 2, .alive, .same), (.alive, 10, 3, .alive, .newer),
            (.alive, 10, 1, .alive, .older), (.alive, 11, 0, .alive, .newer), (.alive, 9, 9, .alive, .older),
            (.alive, 11, 0, .dead, .otherBoot), (.dead, 11, 0, .alive, .otherBoot), (.dead, 10, 1, .alive, .deadHere),
            (.dead, 10, 2, .suspect, .deadHere), (.dead, 10, 2, .dead, .same), (.alive, 10, 2, .dead, .deadThere),
            (.dead, 10, 2, .left, .leftThere), (.left, 10, 2, .dead, .older), (.left, 10, 2, .left, .same),
        ] as [(Member.State, UInt64, UInt32, Member.State, MemberStatus.Difference)])
    func `member statuses are compared by boot ID, then incarnation, then state`(
        here: Member.State, boot: UInt64, incarnation: UInt32, there: Member.State, expected: MemberStatus.Difference
    ) {
        let known = Member(
            id: Self.two, bootID: 10, incarnation: 2, state: here, metadata: Bench.alive(2).metadata,
            load: LoadRecord())
        let status = MemberStatus(id: Self.two, bootID: boot, incarnation: incarnation, state: there)
        #expect(status.difference(from: known) == expected)
    }

    @Test func `a relayed probe ends exactly once, with its subject's ack or its timeout`() {
        var relayed = RelayedProbes()
        let probe = RelayedProbe(
            number: 5, subject: Self.two, requestNumber: 7, requester: Bench.address(3), deadline: Self.after(0.15))
        relayed.begin(probe)
        let other = relayed.answered(5, by: PeerID(rawValue: 3))
        let early = relayed.expired(at: Self.after(0.149))
        let answered = relayed.answered(5, by: Self.two)
        #expect(other == nil && early.isEmpty && answered == probe && relayed.active.isEmpty)
        relayed.begin(probe)
        let late = relayed.expired(at: Self.after(0.15))
        #expect(late == [probe] && relayed.active.isEmpty)
    }

    @Test func `a snapshot is due after a change that affects a rejoin, once per interval`() {
        var times = PersistSchedule(at: .zero)
        times.changed(.load, at: Self.after(1))
        #expect(times.dueAt == nil)
        times.changed(.joined, at: Self.after(1))
        #expect(times.dueAt == Self.after(1))
        times.taken(at: Self.after(1), interval: .seconds(5))
        #expect(times.dueAt == nil)
        times.changed(.left, at: Self.after(2))
        times.changed(.updated, at: Self.after(3))
        #expect(times.dueAt == Self.after(6))
    }

    // MARK: Invariants

    @Test func `replacing a member with an older boot traps`() async {
        await #expect(processExitsWith: .failure) {
            var table = MemberTable(at: .zero)
            for boot in [UInt64(11), 10] {
                let member = Member(
                    id: PeerID(rawValue: 2), bootID: boot, incarnation: 0, state: .alive,
                    metadata: Bench.alive(2).metadata, load: LoadRecord())
                table.set(MemberTable.Entry(member: member), at: .zero)
            }
        }
    }
}
