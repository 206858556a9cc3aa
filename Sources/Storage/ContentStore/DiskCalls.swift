internal import Files
internal import Glibc

/// The system calls whose order determines the state after a power failure.
///
/// The stores call them through this value, so that tests can record the order and simulate a failure between any two.
/// Each returns 0, or another value with `errno` set.
package struct DiskCalls: Sendable {
    /// fsync(2).
    package var sync: @Sendable (_ descriptor: Int32) -> Int32 = { fsync($0) }
    /// syncfs(2).
    package var syncFileSystem: @Sendable (_ descriptor: Int32) -> Int32 = { descriptor in
        do throws(SystemError) { try FileSystem.sync(containing: descriptor) } catch {
            errno = error.code
            return -1
        }
        return 0
    }
    /// rename(2).
    package var rename: @Sendable (_ from: String, _ to: String) -> Int32 = { Glibc.rename($0, $1) }
    /// unlink(2).
    package var unlink: @Sendable (_ path: String) -> Int32 = { Glibc.unlink($0) }

    package init() {}

    package static let system = DiskCalls()
}
