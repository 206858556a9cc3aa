import ContentStore
import Foundation
import Interfaces
import Logging
import OCI
import Tasks
import Testing

@testable import History

struct HistoryStoreTests {
    private static func with(_ body: (_ open: () throws -> HistoryStore, _ root: String) throws -> Void) throws {
        let root = NSTemporaryDirectory() + "history-\(UUID().uuidString)"
        defer { try? FileManager.default.removeItem(atPath: root) }
        try body({ try HistoryStore(root: root, limits: .standard, logger: Logger(label: "test")) }, root)
    }

    private static func build(_ reference: String, _ log: [UInt8], in store: HistoryStore) throws -> HistoryEntry {
        var entry = HistoryEntry(reference: reference, created: UnixTime.now())
        store.begin(entry)
        entry.blobs = [HistoryBlob(digest: try store.blobs.put(log), size: Int64(log.count))]
        entry.completed = entry.created + 1
        entry.document = [1]
        #expect(try store.store(entry))
        return entry
    }

    @Test func `complete records survive a restart, and incomplete ones are dropped`() throws {
        try Self.with { open, root in
            let store = try open()
            let kept = try Self.build("kept/../..", [1], in: store)
            let cut = try Self.build("cut", [2, 3], in: store)
            store.begin(HistoryEntry(reference: "running", created: 1))
            #expect(store.outlines().map(\.reference) == ["running", "kept/../..", "cut"])
            try Data([2]).write(to: URL(fileURLWithPath: store.blobs.path(of: cut.blobs[0].digest)))
            let reopened = try open()
            #expect(reopened.outlines() == [kept.outline])
            #expect(reopened.entry(of: kept.reference) == kept)
            #expect(reopened.mark != store.mark)
            #expect(try reopened.blobs.list() == kept.blobs.map(\.digest))
        }
    }

    @Test func `a blob is deleted with the last record that references it`() throws {
        try Self.with { open, _ in
            let store = try open()
            let first = try Self.build("a", [1], in: store)
            _ = try Self.build("b", [1], in: store)
            #expect(try store.delete("a", at: UnixTime.now()))
            #expect(try store.blobs.list() == first.blobs.map(\.digest))
            #expect(try store.delete("b", at: UnixTime.now()))
            #expect(try store.blobs.list().isEmpty)
            #expect(store.outlines().map(\.isDeleted) == [true, true])
            #expect(try !store.delete("never", at: UnixTime.now()))
        }
    }

    @Test func `a replica that arrives after its deletion is refused`() throws {
        try Self.with { open, _ in
            let store = try open()
            let entry = try Self.build("a", [1], in: store)
            #expect(try store.delete("a", at: UnixTime.now()))
            _ = try store.blobs.put([1])
            #expect(try !store.store(entry))
            #expect(try open().outlines().map(\.isDeleted) == [true])
        }
    }
}
