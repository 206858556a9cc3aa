import CacheMap
import CacheRecords
import ClusterModel
import Foundation
import OCI
import Testing

/// Deleting invalidated records.
@Suite final class SweepTests {
    private let directory = NSTemporaryDirectory() + "sweep-" + UUID().uuidString
    private let store: RecordStore

    init() throws {
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        store = try RecordStore(path: directory + "/records.db")
    }

    deinit { try? FileManager.default.removeItem(atPath: directory) }

    private func key(_ number: Int) -> CacheKey { CacheKey(Digest.of(Array("key \(number)".utf8))) }

    private func lineage(_ numbers: [Int]) -> Lineage { Lineage(numbers.map { .init(key: key($0), id: 5) }) }

    private func table(_ entries: [Invalidation]) -> InvalidationTable {
        var table = InvalidationTable()
        _ = table.merge(entries)
        return table
    }

    private func record(_ number: Int, from parents: [Int] = []) -> CacheRecord {
        var record = CacheRecord(
            key: key(number), canonicalKey: key(number), outputs: [], created: 10, lastUsed: 10, cost: 1,
            description: "")
        record.lineage = lineage(parents + [number])
        return record
    }

    @Test func `a sweep deletes the records and aliases derived from an invalidated key, and keeps the rest`() throws {
        try store.store((1_000..<1_600).map { (record($0, from: $0 % 2 == 0 ? [1] : []), []) })
        try store.addAlias(key(2), to: key(1_000))
        try store.addAlias(key(3), reads: lineage([1]), to: key(1_001))
        try store.addAlias(key(4), reads: lineage([9]), to: key(1_001))
        let deleted = try store.sweep(table([Invalidation(key: key(1), generation: 7, reason: .revoked)]))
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
        _ = try store.sweep(table(invalidated.map { Invalidation(key: $0, generation: 7, reason: .revoked) }))
        #expect(try Set(store.allKeys()) == [key(2), key(3), key(2).scoped(scopes[3])])
    }

    @Test func `a horizon deletes older records`() throws {
        var newer = record(2)
        newer.lineage = Lineage([.init(key: key(2), generation: 20, id: 5)])
        try store.store([(record(1), []), (newer, [])])
        #expect(try store.sweep(table([.horizon(20, of: .root)])) == [key(1)])
    }
}
