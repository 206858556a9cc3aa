internal import Files
internal import Glibc
internal import Synchronization
internal import Tasks

/// Names and creates the files of a `StagedLayer`; small ones are written in batches, on other threads.
final class StagedFiles: Sendable {
    private typealias Writer = BlockingThread.Pending<Result<Void, SnapshotError>>

    /// The files that share a subdirectory; ext4 searches a block of a directory linearly.
    private struct Batch {
        let number: Int
        var files: [[UInt8]] = []
        var bytes: Int = 0
    }

    private static let batchFilesMax: Int = 64
    private static let batchBytesMax: Int = 2 << 20
    private static let writersMax: Int = min(4, max(2, sysconf(Int32(_SC_NPROCESSORS_ONLN))))

    /// Created with the first file.
    let root: String
    private let numbers: Atomic<Int> = Atomic(0)
    private let state: Mutex<(batch: Batch, writers: [Writer], failure: SnapshotError?)> = Mutex(
        (Batch(number: 0), [], nil))

    init(root: String) { self.root = root }

    /// Creates an empty file.
    func create() throws(SnapshotError) -> (name: [UInt8], descriptor: FileDescriptor) {
        let name: String = "\(numbers.add(1, ordering: .relaxed).newValue)"
        try makeDirectory(root)
        return (Array(name.utf8), try FileDescriptor.file(root + "/" + name, O_RDWR | O_CREAT | O_EXCL, mode: 0o600))
    }

    /// Returns the name of a file that has this content after `flush`; it may throw the error of an earlier one.
    func add(_ content: [UInt8]) throws(SnapshotError) -> [UInt8] {
        try state.withLock { state throws(SnapshotError) in
            let name: [UInt8] = Array("b\(state.batch.number)/\(state.batch.files.count)".utf8)
            state.batch.files.append(content)
            state.batch.bytes += content.count
            if state.batch.files.count >= Self.batchFilesMax || state.batch.bytes >= Self.batchBytesMax {
                if state.writers.count == Self.writersMax, case .failure(let error) = state.writers.removeFirst().wait()
                {
                    state.failure = error
                }
                let full: Batch = state.batch
                state.batch = Batch(number: full.number + 1)
                state.writers.append(BlockingThread.compute { [root] in Self.write(full, in: root) })
            }
            if let failure = state.failure { throw failure }
            return name
        }
    }

    /// Returns when all files are written.
    func flush() throws(SnapshotError) {
        try state.withLock { state throws(SnapshotError) in
            let rest: Batch = state.batch
            state.batch = Batch(number: rest.number + 1)
            let results: [Result<Void, SnapshotError>] = [Self.write(rest, in: root)] + state.writers.map { $0.wait() }
            state.writers = []
            for case .failure(let error) in results { state.failure = error }
            if let failure = state.failure { throw failure }
        }
    }

    /// Returns when no thread writes any more.
    func cancel() { for writer in state.withLock({ exchange(&$0.writers, with: []) }) { _ = writer.wait() } }

    private static func write(_ batch: Batch, in root: String) -> Result<Void, SnapshotError> {
        Result { () throws(SnapshotError) in
            guard !batch.files.isEmpty else { return }
            let path: String = "\(root)/b\(batch.number)"
            for missing in [root, path] { try makeDirectory(missing) }
            let directory: FileDescriptor = try .directory(path)
            for (index, content) in batch.files.enumerated() {
                let number: Int32 = openat(directory.number, "\(index)", O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0o600)
                guard number >= 0 else { throw .last("openat", path) }
                let file: FileDescriptor = FileDescriptor(number)
                try content.withUnsafeBufferPointer { bytes throws(SnapshotError) in
                    try file.writeSparse(UnsafeRawBufferPointer(bytes), at: 0, path)
                }
                if content.last == 0 { try extend(file, to: Int64(content.count), path) }
            }
        }
    }

    /// A file may end in a hole.
    static func extend(_ file: FileDescriptor, to size: Int64, _ path: String) throws(SnapshotError) {
        guard file.status?.st_size == off_t(size) || ftruncate(file.number, off_t(size)) == 0 else {
            throw .last("ftruncate", path)
        }
    }
}
