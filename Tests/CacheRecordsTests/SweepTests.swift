import CacheMap
import CacheRecords
import ClusterModel
import Foundation
import OCI
import Testing

/// Deleting invalidated records.
@Suite final class SweepTests {
    private static let second: Int64 = 1_000_000_000

    private let directory = NSTemporaryDirectory() + "sweep-" + UUID().uuidString
    private let store: RecordStore

    init() throws {
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        store = try RecordStore(path: directory + "/records.db")
    }

    deinit { try? FileManager.default.removeItem(atPath: directory) }

    private func key(_ number: Int) -> CacheKey { CacheKey(Digest.of(Array("key \(number)".utf8))) }

    private func lineage(_ numbers: [Int]) -> Lineage { Lineage(numbers.map { .init(key: key($0), id: 5) }) }

    private func record(_ number: Int, from parents: [Int] = [], created: Int64 = 10) -> CacheRecord {
        var record = CacheRecord(
            key: key(number), canonicalKey: key(number), outputs: [], created: created, lastUsed: created, cost: 1,
            description: "")
        record.lineage = lineage(parents + [number])
        return record
    }

    @Test func `a sweep deletes the records and aliases derived from an invalidated key, and keeps the rest`() throws {
        try store.store((1_000..<1_600).map { (record($0, from: $0 % 2 == 0 ? [1] : []), []) })
        try store.addAlias(key(2), to: key(1_000))
        try store.addAlias(key(3), reads: lineage([1]), to: key(1_001))
        try store.addAlias(key(4), reads: lineage([9]), to: key(1_001))
        try store.store([Invalidation(key: key(1), generation: 7, holder: nil)])
        let deleted = try store.sweep(store.invalidations(), horizon: 0)
        #expect(Set(deleted) == Set(([2, 3] + stride(from: 1_000, to: 1_600, by: 2)).map(key)))
        #expect(try Set(store.allKeys()) == Set(([4] + stride(from: 1_001, to: 1_600, by: 2)).map(key)))
    }

    @Test func `a sweep applies an invalidation to its scope and the descendants only`() throws {
        let scopes = ["", "main", "main/pr", "other"].compactMap { CacheScope($0) }
        for scope in scopes {
            var scoped = record(2, from: [1])
            (scoped.key, scoped.scope) = (key(2).scoped(scope), scope)
            try store.store(scoped)
            try store.addAlias(key(3).scoped(scope), reads: lineage([9]), to: scoped.key)
            #expect(try store.record(for: key(3).scoped(scope))?.scope == scope)
        }
        let invalidated = [key(1).scoped(scopes[1]), key(9).scoped(scopes[3])]
        try store.store(invalidated.map { Invalidation(key: $0, generation: 7, holder: nil) })
        _ = try store.sweep(store.invalidations(), horizon: 0)
        #expect(try Set(store.allKeys()) == [key(2), key(3), key(2).scoped(scopes[3])])
    }

    @Test func `an invalidation keeps its scope until a sweep drops it`() throws {
        let scope = try #require(CacheScope("main"))
        let entries = [1, 2].map { Invalidation(key: key($0), generation: 7, holder: nil, scope: scope) }
        try store.store(entries)
        _ = try store.sweep(store.invalidations(), horizon: 0, dropping: [entries[0]])
        let stored = try store.invalidations()
        #expect(stored[key(1)] == nil)
        #expect(stored[key(2)] == entries[1])
    }

    @Test(arguments: [true, false])
    func `a sweep deletes records older than the horizon only if the node missed invalidations`(hasMissed: Bool) throws
    {
        try store.store([(record(1, created: 10), []), (record(2, created: 30), [])])
        let horizon = 20 * Self.second
        try store.store([Invalidation(key: key(9), generation: hasMissed ? 1 : horizon, holder: PeerID(rawValue: .max))]
        )
        #expect(try store.sweep(store.invalidations(), horizon: horizon) == (hasMissed ? [key(1)] : []))
        let stored = try store.invalidations()
        #expect(stored.horizon == horizon)
        #expect(stored[key(9)] == nil)
    }
}
