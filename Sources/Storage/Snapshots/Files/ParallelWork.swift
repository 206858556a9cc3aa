internal import Glibc
internal import OCI
internal import Synchronization
internal import Tasks
internal import Transfer

/// Runs work on all CPUs; hashing is CPU-bound when the data is in the page cache.
enum ParallelWork {
    /// Fewer ranges are hashed on the calling thread, because waking another thread takes longer.
    private static let rangesMin = 8

    /// Calls `body` once for each index in `0..<count`, on several threads; the first error ends the work and is thrown.
    static func forEach(
        _ count: Int, _ body: @Sendable (Int) throws(SnapshotError) -> Void
    ) throws(SnapshotError) {
        let failure = Mutex<SnapshotError?>(nil)
        BlockingThread.forEach(count) { index in
            guard failure.withLock({ $0 == nil }) else { return }
            do throws(SnapshotError) { try body(index) } catch {
                failure.withLock { $0 = $0 ?? error }
            }
        }
        if let failure = failure.withLock({ $0 }) { throw failure }
    }

    /// Like `forEach`, for ranges of adjacent indices.
    static func forEach(
        _ count: Int, inBatchesOf size: Int, _ body: @Sendable (Range<Int>) throws(SnapshotError) -> Void
    ) throws(SnapshotError) {
        try forEach((count + size - 1) / size) { turn throws(SnapshotError) in
            try body((turn * size)..<min(count, (turn + 1) * size))
        }
    }

    /// Hashes ranges of a buffer.
    static func hash(_ bytes: UnsafeRawBufferPointer, _ ranges: [Range<Int>]) -> [Digest] {
        guard ranges.count >= rangesMin else { return ContentChunker.hash(bytes, ranges) }
        let source = SharedBytes(bytes: bytes)
        let results = Mutex([Digest?](repeating: nil, count: ranges.count))
        BlockingThread.forEach(ranges.count) { index in
            let digest = Digest.of(UnsafeRawBufferPointer(rebasing: source.bytes[ranges[index]]))
            results.withLock { $0[index] = digest }
        }
        return results.withLock { $0 }.compactMap { $0 }
    }
}

/// Bytes that several threads read while their owner waits.
private struct SharedBytes: @unchecked Sendable {
    let bytes: UnsafeRawBufferPointer
}
