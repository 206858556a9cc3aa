internal import Glibc
internal import IPAddresses
internal import Tasks

extension Socket {
    /// The delay before the next address of a host is tried in parallel (RFC 8305).
    private static let nextAddressDelay = Duration.milliseconds(250)
    /// The delay before retrying a Unix socket whose backlog is full.
    private static let fullQueueBackoff = Duration.milliseconds(20)

    /// Connects to a Unix socket.
    ///
    /// Throws a `SocketError`, with `ETIMEDOUT` after `timeout`.
    package static func connect(path: String, within timeout: Duration, on poller: SocketPoller) async throws -> Socket
    {
        try await withTimeout(timeout, orThrow: timedOut) { try await connect(path: path, on: poller) }
    }

    /// Connects to the first address of `host` that accepts.
    ///
    /// Throws a `NameResolutionError`, or a `SocketError` (with `ETIMEDOUT` after `timeout`).
    package static func connect(
        host: String, port: UInt16, within timeout: Duration, on poller: SocketPoller
    ) async throws -> Socket {
        try await withTimeout(timeout, orThrow: timedOut) { try await connect(host: host, port: port, on: poller) }
    }

    private static var timedOut: SocketError { SocketError("connect", number: ETIMEDOUT) }

    private static func connect(path: String, on poller: SocketPoller) async throws -> Socket {
        guard let address = StreamAddress(path: path) else { throw SocketError("connect", number: ENAMETOOLONG) }
        while true {
            do {
                return try await connect(to: address, on: poller)
            } catch let error as SocketError where error.number == EAGAIN {
                try await Task.sleep(for: fullQueueBackoff)
            }
        }
    }

    private static func connect(host: String, port: UInt16, on poller: SocketPoller) async throws -> Socket {
        let addresses = try await BlockingThread.run { try StreamAddress.resolve(host, port: port) }
        return try await withThrowingTaskGroup(of: Result<Socket, any Error>.self) { group in
            for (index, address) in addresses.enumerated() {
                group.addTask {
                    do {
                        try await Task.sleep(for: nextAddressDelay * index)
                        return .success(try await connect(to: address, on: poller))
                    } catch { return .failure(error) }
                }
            }
            defer { group.cancelAll() }
            var failure: any Error = SocketError("connect", number: EADDRNOTAVAIL)
            while let result = try await group.next() {
                switch result {
                case .success(let socket): return socket
                case .failure(let error): failure = error
                }
            }
            throw failure
        }
    }

    private static func connect(to address: StreamAddress, on poller: SocketPoller) async throws -> Socket {
        let descriptor = Glibc.socket(
            address.family, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue | SOCK_NONBLOCK.rawValue), 0)
        guard descriptor >= 0 else { throw SocketError("socket") }
        let number = address.withPointer { Glibc.connect(descriptor, $0, $1) == 0 ? 0 : errno }
        guard number == 0 || number == EINPROGRESS else {
            _ = Glibc.close(descriptor)
            throw SocketError("connect", number: number)
        }
        let socket = try Socket(descriptor, on: poller)
        do {
            if number != 0 { try await socket.connected() }
        } catch {
            socket.close()
            throw error
        }
        socket.enableKeepalive()
        return socket
    }

    /// Enables TCP keepalives, which detect a dead peer within two minutes.
    func enableKeepalive() {
        for (level, option, value) in [
            (SOL_SOCKET, SO_KEEPALIVE, 1), (Int32(IPPROTO_TCP), TCP_KEEPIDLE, 60),
            (Int32(IPPROTO_TCP), TCP_KEEPINTVL, 15),
            (Int32(IPPROTO_TCP), TCP_KEEPCNT, 4), (Int32(IPPROTO_TCP), TCP_NODELAY, 1),
        ] {
            var value = Int32(value)
            // Fails harmlessly on a Unix socket.
            setsockopt(descriptor, level, option, &value, socklen_t(MemoryLayout<Int32>.size))
        }
    }

    /// The remote address in gRPC's format.
    var peerName: String { IPAddress.peerName(of: descriptor) ?? "unix" }

    /// The user and the process at the other end of a Unix socket; nil for TCP.
    var peerProcess: String? {
        // `struct ucred`: process, user, group.
        var ids = [UInt32](repeating: .max, count: 3)
        var length = socklen_t(3 * MemoryLayout<UInt32>.size)
        guard getsockopt(descriptor, SOL_SOCKET, SO_PEERCRED, &ids, &length) == 0, ids[1] != .max else { return nil }
        return "uid:\(ids[1]),pid:\(ids[0])"
    }
}
