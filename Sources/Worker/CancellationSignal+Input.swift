internal import Files
internal import Glibc
internal import Processes

extension CancellationSignal {
    /// Blocks until a socket is readable; returns false once the signal has been raised.
    func waitForInput(on socket: FileDescriptor) -> Bool {
        var requests: [pollfd] = [descriptor, socket.number].map { pollfd(fd: $0, events: Int16(POLLIN), revents: 0) }
        while poll(&requests, 2, -1) <= 0 {}
        return requests[0].revents == 0
    }
}
