internal import CLinux
package import Files
internal import Glibc
internal import Synchronization

/// A pipe whose ends are closed on exec.
package final class Pipe: Sendable {
    package let reading: FileDescriptor
    private let writer: Mutex<FileDescriptor?>

    /// Opens a pipe; by default, reads do not block.
    package init(blocksReads: Bool = false) throws(SystemError) {
        var ends: [Int32] = [-1, -1]
        let code = linux_pipe(&ends)
        guard code == 0 else { throw SystemError("pipe2", code: -code) }
        reading = FileDescriptor(ends[0])
        writer = Mutex(FileDescriptor(ends[1]))
        if !blocksReads { _ = fcntl(ends[0], F_SETFL, O_NONBLOCK) }
    }

    /// The write end, for a child process; must not be used after `closeWriting`.
    package var writing: FileDescriptor {
        guard let writer = writer.withLock({ $0 }) else { preconditionFailure("the pipe's writing end is closed") }
        return writer
    }

    /// Closes this process's write end; the reader sees end of file once all children have closed theirs.
    package func closeWriting() { writer.withLock { $0 = nil } }
}
