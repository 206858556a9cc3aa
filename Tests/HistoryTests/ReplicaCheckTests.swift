import Admission
import Cluster
import ClusterModel
import Foundation
import Interfaces
import OCI
import SwiftProtobuf
import Testing

@testable import History

/// Replicas of records as nodes join and leave.
struct ReplicaCheckTests {
    private static func record(_ reference: String, created: Int64) -> HistoryEntry {
        var entry = HistoryEntry(reference: reference, created: created)
        entry.completed = created + 1
        return entry
    }

    private static func deleted(_ reference: String, at time: Int64) -> HistoryEntry {
        var entry = HistoryEntry(reference: reference, created: time)
        entry.isDeleted = true
        return entry
    }

    @Test func `records that no peer has need a replica, newest first`() {
        let own = [
            Self.record("old", created: 1), Self.record("new", created: 5), Self.record("shared", created: 2),
            HistoryEntry(reference: "running", created: 6), Self.deleted("gone", at: 7),
        ]
        let check = ReplicaCheck(own: own, others: [[], [Self.record("shared", created: 2)]])
        #expect(check.unreplicated == ["new", "old"] && check.outdated.isEmpty)
    }

    @Test func `an earlier build with the same reference is not a replica`() {
        let check = ReplicaCheck(own: [Self.record("a", created: 9)], others: [[Self.record("a", created: 1)]])
        #expect(check.unreplicated == ["a"] && check.outdated.isEmpty)
    }

    @Test func `a node that was offline learns of deletions and pins`() {
        var pinned = Self.record("pinned", created: 2)
        pinned.generation = 1
        let own = [Self.record("deleted", created: 1), Self.record("pinned", created: 2)]
        let check = ReplicaCheck(own: own, others: [own, [Self.deleted("deleted", at: 3), pinned]])
        #expect(check.unreplicated.isEmpty && check.outdated == ["pinned", "deleted"])
    }

    @Test func `a replica that missed a pin is replaced`() {
        var pinned = Self.record("a", created: 1)
        pinned.generation = 1
        #expect(ReplicaCheck(own: [pinned], others: [[Self.record("a", created: 1)]]).unreplicated == ["a"])
    }

    @Test func `a reference is reserved for one scope until the reservation is no longer renewed`() throws {
        var (own, other) = (HistoryEntry(reference: "a", created: 2), HistoryEntry(reference: "a", created: 1))
        (own.scope, other.scope) = (try #require(CacheScope("shop")), try #require(CacheScope("bank")))
        var reservations = ReferenceReservations()
        let calls: [(HistoryEntry, Int)] = [(own, 0), (other, 1), (own, 60), (other, 149), (other, 150), (own, 151)]
        let earlier = calls.map { reservations.reserve($0, of: .root, at: .seconds($1)) }
        #expect(earlier == [nil, own, own, own, nil, other])
        let root = HistoryEntry(reference: "a", created: 3)
        let later = [root, other].map { reservations.reserve($0, of: .root, at: .seconds(152)) }
        #expect(later == [other, root])
    }

    @Test func `guests cannot keep a team from reserving a reference`() {
        var reservations = ReferenceReservations(countMax: 64)
        for number in 0..<64 {
            let guest = Account(untrusted: ["shop", "guest-\(number)"])
            _ = reservations.reserve(HistoryEntry(reference: "\(number)", created: 1), of: guest, at: .zero)
        }
        let own = HistoryEntry(reference: "own", created: 2)
        let earlier = [own, own].map { reservations.reserve($0, of: Account(team: "shop"), at: .zero) }
        #expect(earlier == [nil, own])
    }

    @Test func `a check is due once the set of live nodes has changed and stayed stable for one interval`() {
        let (one, two): (Set, Set) = ([PeerID(rawValue: 1)], [PeerID(rawValue: 1), PeerID(rawValue: 2)])
        var turns = ReplicaCheckSchedule()
        #expect([two, two].map { turns.isDue($0) } == [false, true])
        turns.done(two)
        // A node that returns within one interval has not lost its records.
        #expect([two, one, two, two].map { turns.isDue($0) } == [false, false, false, false])
        #expect([one, one].map { turns.isDue($0) } == [false, true])
        turns.done(one)
        turns.missed()
        #expect([one, []].map { turns.isDue($0) } == [true, false])
        turns.done(one)
        #expect([[], [], one, one].map { turns.isDue($0) } == [false, false, false, true])
    }

    @Test func `entries are packed into responses, and an unreadable one does not affect the others`() throws {
        var large = Self.record("large", created: 1)
        large.document = [UInt8](repeating: 1, count: HistoryEntry.documentBytesMax)
        let entries = [Self.record("a", created: 1), large, Self.record("b", created: 2), large]
        var responses = HistoryEntry.responses(of: entries)
        #expect(responses.count == 2)
        #expect(try responses.allSatisfy { try $0.serializedData().count <= PeerStreamLimits.messageBytesMax })
        responses[1].entries.insert(Data([99]), at: 0)
        #expect(responses.flatMap(HistoryEntry.entries(in:)) == entries)
    }
}
