internal import Files
internal import Glibc
internal import Interfaces
internal import Synchronization

/// Counts the bytes that a file operation writes, and stops it at the step disk limit.
final class WriteQuota: Sendable {
    private let limit: StepDiskLimit?
    private let bytes = Atomic<Int64>(0)

    /// Nil is no limit.
    init(_ limit: StepDiskLimit?) { self.limit = limit }

    /// The limit, once `charge` has failed.
    var exceededLimit: StepDiskLimit? { limit.flatMap { bytes.load(ordering: .relaxed) > $0.bytes ? $0 : nil } }

    func hasRoom(for count: Int64) -> Bool { limit.map { bytes.load(ordering: .relaxed) <= $0.bytes - count } ?? true }

    /// Counts `count` bytes before they are written to `path`.
    ///
    /// - Throws: `EDQUOT` if they exceed the limit.
    func charge(_ count: Int64, for path: @autoclosure () -> String) throws(SystemError) {
        guard let limit, bytes.add(count, ordering: .relaxed).newValue > limit.bytes else { return }
        throw SystemError("write", path(), code: EDQUOT)
    }
}
