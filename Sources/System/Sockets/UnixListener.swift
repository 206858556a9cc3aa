internal import CLinux
package import Files
internal import Glibc

/// A listening Unix socket that does not block.
package struct UnixListener: Sendable {
    package let path: String
    package let listener: FileDescriptor

    private static let backlog: Int32 = 16

    /// Listens at `name` in `directory`; the name must not exist.
    package init(directory: String, name: String) throws(SystemError) {
        path = "\(directory)/\(name)"
        let number = socket(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue | SOCK_NONBLOCK.rawValue), 0)
        guard number >= 0 else { throw SystemError("socket", code: errno) }
        listener = FileDescriptor(number)
        // Bind through the directory's descriptor: sun_path holds only 107 bytes, which a long root would exceed.
        let holder = try FileDescriptor.open(directory, O_RDONLY | O_DIRECTORY)
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        let text = Array("\(holder.procPath)/\(name)".utf8)
        withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: text.prefix($0.count - 1)) }
        let length = socklen_t(MemoryLayout<sockaddr_un>.size)
        defer { withExtendedLifetime(holder) {} }
        let bound = withUnsafePointer(to: &address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { bind(number, $0, length) }
        }
        guard bound == 0, listen(number, Self.backlog) == 0 else { throw SystemError("bind", path, code: errno) }
    }

    /// Accepts a pending connection; returns nil if there is none.
    package func acceptConnection() -> FileDescriptor? {
        (try? acceptSocket(on: listener.number)).map(FileDescriptor.init)
    }
}

extension FileDescriptor {
    /// Returns the descriptor that the peer of this socket has sent (`SCM_RIGHTS`), close-on-exec.
    ///
    /// OCI runtimes pass a container's terminal in this way. It blocks unless the socket is readable.
    package func receiveDescriptor() -> FileDescriptor? {
        withExtendedLifetime(self) { try? .checked(linux_receive_descriptor($0.number), "recvmsg", "console socket") }
    }
}

/// Accepts a connection on a listening socket, close-on-exec; the caller owns the returned descriptor.
package func acceptSocket(on listener: Int32) throws(SystemError) -> Int32 {
    let number = linux_accept(listener)
    guard number >= 0 else { throw SystemError("accept", code: -number) }
    return number
}
