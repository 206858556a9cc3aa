internal import Interfaces
internal import Synchronization

/// Requests every file of a directory, and keeps it in memory.
final class MemorySink: DirectorySink {
    private let state = Mutex((entries: [ListedEntry](), wanted: [Int](), files: [String: [UInt8]]()))

    /// The content of the files, by path.
    var files: [String: [UInt8]] { state.withLock { $0.files } }

    /// The paths of all entries.
    var paths: [String] { state.withLock { $0.entries.map { String(decoding: $0.path, as: UTF8.self) } } }

    func receive(_ entries: [ListedEntry]) {
        let wanted = entries.indices.filter { if case .file = entries[$0].kind { true } else { false } }
        state.withLock { $0 = (entries, wanted, [:]) }
    }

    func nextRequests() -> [Int] { state.withLock { exchange(&$0.wanted, with: []) } }

    func receive(_ bytes: UnsafeRawBufferPointer, of index: Int) {
        state.withLock { [bytes = Array(bytes)] in
            $0.files[String(decoding: $0.entries[index].path, as: UTF8.self), default: []] += bytes
        }
    }
}
