internal import Files
internal import Glibc
internal import Interfaces
internal import Synchronization
internal import Tasks

/// Counts the bytes that a file operation writes, and stops it at the step disk limit or its scope's share.
final class WriteQuota: Sendable {
    private let limit: StepDiskLimit?
    private let bytes = Atomic<Int64>(0)
    private let charged = DiskWrite(chargedTo: .current)
    private let isCancelled = Atomic(false)
    private let exceeded = Mutex<StepDiskLimit?>(nil)

    /// Nil is no limit.
    init(_ limit: StepDiskLimit?) { self.limit = limit }

    /// The limit, once `charge` has failed.
    var exceededLimit: StepDiskLimit? { exceeded.withLock(\.self) }

    /// Stops the operation at its next path that is matched against patterns, or its next read of an archive.
    func cancel() { isCancelled.store(true, ordering: .relaxed) }

    func checkCancellation() throws { if isCancelled.load(ordering: .relaxed) { throw CancellationError() } }

    /// Counts `count` bytes before they are written to `path`.
    ///
    /// - Throws: `EDQUOT` if they exceed the limit.
    func charge(_ count: Int64, for path: @autoclosure () -> String) throws(SystemError) {
        guard var limit else { return }
        if bytes.add(count, ordering: .relaxed).newValue <= limit.bytes {
            do { return try charged.add(count) } catch { limit = StepDiskLimit(error) }
        }
        exceeded.withLock { [limit] in $0 = limit }
        throw SystemError("write", path(), code: EDQUOT)
    }
}
