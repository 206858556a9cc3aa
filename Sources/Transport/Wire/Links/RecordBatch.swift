internal import UVLoop

/// Bytes of one direction that are encrypted or decrypted together, on the event loop or on a cipher thread.
///
/// Each direction has at most one batch in progress, which keeps the order.
// @unchecked: passed from the event loop's thread to a pool thread and back; only one of them has it at a time.
final class RecordBatch: @unchecked Sendable {
    private let session: TLSSession
    let source: ByteBlock
    let range: Range<Int>
    /// Receives the result, after `end` bytes that it has already.
    let block: ByteBlock
    private(set) var end: Int
    private(set) var result: Result<TLSSession.Progress, any Error> = .success(TLSSession.Progress())

    init(_ session: TLSSession, source: ByteBlock, range: Range<Int>, block: ByteBlock, end: Int = 0) {
        self.session = session
        self.source = source
        self.range = range
        self.block = block
        self.end = end
    }

    func seal() { run { try session.seal(source.bytes(range), into: $0) } }

    func open() {
        var input = source.bytes(range)
        run {
            let progress = try session.open(&input, into: $0)
            precondition(progress.written < $0.count, "a block has no room for \(range.count) bytes after \(end)")
            return progress
        }
    }

    private func run(_ work: (UnsafeMutableRawBufferPointer) throws -> TLSSession.Progress) {
        result = Result {
            try work(UnsafeMutableRawBufferPointer(start: block.start + end, count: block.capacity - end))
        }
        if case .success(let progress) = result { end += progress.written }
    }
}
