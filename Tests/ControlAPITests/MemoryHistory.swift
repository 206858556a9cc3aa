import ClusterModel
import Interfaces
import OCI
import Synchronization

/// The history of one node, in memory.
final class MemoryHistory: BuildHistory {
    private struct State {
        var entries: [String: HistoryEntry] = [:]
        var blobs: [Digest: [UInt8]] = [:]
        var readers: [AsyncStream<Void>.Continuation] = []
    }

    private let state = Mutex(State())

    private final class Writer: HistoryBlobWriter {
        let history: MemoryHistory
        let bytes = Mutex<[UInt8]>([])

        init(_ history: MemoryHistory) { self.history = history }

        func write(_ bytes: [UInt8]) { self.bytes.withLock { $0 += bytes } }

        func commit() -> HistoryBlob {
            let bytes = bytes.withLock(\.self)
            let digest = Digest.of(bytes)
            history.state.withLock { $0.blobs[digest] = bytes }
            return HistoryBlob(digest: digest, size: Int64(bytes.count))
        }
    }

    private func put(_ entry: HistoryEntry) {
        let readers = state.withLock { state in
            state.entries[entry.reference] = entry
            return state.readers
        }
        for reader in readers { reader.yield() }
    }

    func begin(_ entry: HistoryEntry) { put(entry) }
    func reserve(_ reference: String, for scope: CacheScope) -> CacheScope? { entries(of: [reference]).first?.scope }
    func newBlob() -> any HistoryBlobWriter { Writer(self) }
    func keepImage(_ root: Descriptor, holders: [PeerID]) -> [HistoryBlob] {
        [HistoryBlob(digest: root.digest, size: root.size)]
    }
    func finish(_ entry: HistoryEntry) { put(entry) }

    let missingSummaries: String? = nil

    func measurements(
        of project: BuildProject?, since: Int64, for viewer: BuildViewer
    ) -> [BuildProject: [BuildMeasurements]] { [:] }

    func builds(_ selection: SummarizedBuild.Selection, for viewer: BuildViewer) -> [SummarizedBuild] { [] }

    func finishReplicated(_ entry: HistoryEntry) { put(entry) }

    func outlines(noOlderThan age: Duration) -> [HistoryEntry] {
        state.withLock { $0.entries.values.map(\.outline) }.sorted { $0.created < $1.created }
    }

    func entries(of references: [String]) -> [HistoryEntry] {
        state.withLock { state in references.compactMap { state.entries[$0] } }
    }

    func changes() -> AsyncStream<Void> {
        let (stream, continuation) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
        state.withLock { $0.readers.append(continuation) }
        return stream
    }

    func pin(_ reference: String, _ isPinned: Bool) -> Bool {
        guard var entry = entries(of: [reference]).first else { return false }
        entry.isPinned = isPinned
        entry.generation += 1
        put(entry)
        return true
    }

    func delete(_ reference: String, in scope: CacheScope) -> Bool {
        guard var entry = entries(of: [reference]).first else { return false }
        entry.isDeleted = true
        put(entry)
        return true
    }

    func size(of blob: Digest) -> Int64? { state.withLock { $0.blobs[blob].map { Int64($0.count) } } }

    func read(_ blob: Digest, from offset: Int64, count: Int) -> [UInt8] {
        state.withLock { Array(($0.blobs[blob] ?? []).dropFirst(Int(offset)).prefix(count)) }
    }
}
