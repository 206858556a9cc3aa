import CacheMap
import ClusterModel
import Foundation
import OCI
internal import Synchronization
import Testing

@testable import CacheRecords

private func key(_ number: Int) -> CacheKey { CacheKey(Digest.of(Array("key \(number)".utf8))) }
private func layer(_ number: Int) -> LayerDescriptor {
    LayerDescriptor(id: Digest.of(Array("layer \(number)".utf8)), bytes: Int64(number))
}

private func record(_ number: Int, _ layers: [Int], at time: Int64 = 10) -> CacheRecord {
    CacheRecord(
        key: key(number), canonicalKey: key(number), outputs: [LayerChain(layers.map(layer))], created: time,
        lastUsed: time, cost: 1, description: "RUN \(number)")
}

private func withScratch(_ body: (String) throws -> Void) throws {
    let path = NSTemporaryDirectory() + "facts-" + UUID().uuidString
    try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
    defer { try? FileManager.default.removeItem(atPath: path) }
    try body(path + "/records.db")
}

@Suite struct LayerMetadataTests {
    @Test func `a layer has the description and time of its first record, and the uses of all its records`() throws {
        try withScratch { path in
            do {
                let store = try RecordStore(path: path)
                try store.store(record(1, [1, 2], at: 10))
                try store.store(record(2, [1, 2, 3], at: 20), aliases: [key(20)])
                try store.touch(key(20), at: 500)
                try store.touch(key(20), at: 400)
                store.recordUse(
                    of: layer(9).id, LayerMetadata(bytes: 9, created: 30, kind: .localSource, text: "local"))
                store.recordUse(
                    of: layer(9).id, LayerMetadata(bytes: 9, created: 60, kind: .localSource, text: "local"))
                try store.flush()
            }
            let facts = try RecordStore(path: path).layers()
            #expect(
                facts[layer(1).id] == LayerMetadata(bytes: 1, created: 10, lastUsed: 500, uses: 4, text: "RUN 1"))
            #expect(
                facts[layer(3).id]
                    == LayerMetadata(
                        bytes: 3, created: 20, lastUsed: 500, uses: 3, text: "RUN 2", parent: layer(2).id))
            #expect(
                facts[layer(9).id]
                    == LayerMetadata(bytes: 9, created: 30, lastUsed: 60, uses: 2, kind: .localSource, text: "local"))
            #expect(facts.count == 4)
        }
    }

    @Test func `a lookup, a use and a new record read the same number of rows in any store size`() throws {
        func rows(among count: Int) throws -> [Int] {
            var counts: [Int] = []
            try withScratch { path in
                let store = try RecordStore(path: path)
                try store.store((1...count).map { (record($0, [$0, $0 + 1]), [key($0 + 100_000)]) })
                func counting(_ body: () throws -> Void) throws {
                    let before = store.state.withLock { $0.connection.rowCount }
                    try body()
                    counts.append(store.state.withLock { $0.connection.rowCount } - before)
                }
                try counting { try #expect(store.record(for: key(100_007)) != nil) }
                try counting { try #expect(store.keys(using: layer(7).id).count == 2) }
                try counting {
                    try store.touch(key(7), at: 99)
                    try store.flush()
                }
                try counting { try store.store(record(0, [5, 6, 7])) }
                try counting { try store.delete([key(3)], layers: [layer(3).id]) }
            }
            return counts
        }
        #expect(try rows(among: 2_000) == rows(among: 20))
    }

    @Test func `a record without layers is stale once all records with layers are a day newer`() throws {
        try withScratch { path in
            let store = try RecordStore(path: path)
            let day: Int64 = 86_400
            try store.store([
                (record(1, [1], at: 2 * day), []), (record(2, [2], at: 9 * day), []), (record(3, [], at: day), []),
                (record(4, [], at: day + 1), []),
            ])
            #expect(try store.keysWithoutLayers(onlyStale: true) == [key(3)])
            try store.delete([key(1)], layers: [layer(1).id])
            #expect(try Set(store.keysWithoutLayers(onlyStale: true)) == [key(3), key(4)])
        }
    }

    @Test func `only the named layers lose their metadata on deletion, and records without layers are listed`() throws {
        try withScratch { path in
            let store = try RecordStore(path: path)
            try store.store([(record(1, [1]), []), (record(2, [1, 2]), [key(20)]), (record(3, []), [])])
            #expect(try store.keysWithoutLayers() == [key(3)])
            try store.delete([key(1), key(2)], layers: [layer(1).id])
            #expect(try store.allKeys() == [key(3)])
            #expect(try Array(store.layers().keys) == [layer(2).id])
            #expect(try store.layerSizes().map(\.bytes) == [2])
        }
    }
}
