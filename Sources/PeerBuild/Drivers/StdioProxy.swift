internal import Client
internal import Foundation
internal import GRPCTransport
internal import Glibc

/// Proxies standard input and output to a Unix socket.
enum StdioProxy {
    /// The capacity of a pipe.
    private static let bufferBytes = 64 << 10

    /// Runs until the node closes the connection or standard output is closed.
    ///
    /// The end of input is forwarded.
    ///
    /// The process must exit afterwards, because a thread may still be blocked on input. Throws `CallError` if it
    /// cannot connect.
    static func run(to path: String) async throws {
        let address: StreamAddress? = StreamAddress(path: path)
        let node = socket(AF_UNIX, CInt(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        let failure: CInt = address?.withPointer { node >= 0 && connect(node, $0, $1) == 0 ? 0 : errno } ?? ENAMETOOLONG
        guard failure == 0 else {
            throw CallError("cannot connect to \(path): \(String(cString: strerror(failure)))")
        }
        Thread.detachNewThread {
            copy(from: STDIN_FILENO, to: node)
            shutdown(node, CInt(SHUT_WR))
        }
        await withCheckedContinuation { (done: CheckedContinuation<Void, Never>) in
            Thread.detachNewThread {
                copy(from: node, to: STDOUT_FILENO)
                done.resume()
            }
        }
    }

    /// Copies until the source ends or one side fails.
    private static func copy(from source: CInt, to target: CInt) {
        let buffer = UnsafeMutableRawPointer.allocate(byteCount: bufferBytes, alignment: 1)
        defer { buffer.deallocate() }
        while let count = moved(source, when: POLLIN, { read(source, buffer, bufferBytes) }) {
            var sent = 0
            while sent < count {
                guard let more = moved(target, when: POLLOUT, { write(target, buffer + sent, count - sent) }) else {
                    return
                }
                sent += more
            }
        }
    }

    /// Retries a read or write, polling if the descriptor is non-blocking.
    ///
    /// Returns the byte count, or nil at EOF or on an error.
    private static func moved(_ descriptor: CInt, when event: CInt, _ call: () -> Int) -> Int? {
        while true {
            let count = call()
            if count > 0 { return count }
            guard count < 0, errno == EINTR || errno == EAGAIN else { return nil }
            var watched = pollfd(fd: descriptor, events: Int16(event), revents: 0)
            poll(&watched, 1, -1)
        }
    }
}
