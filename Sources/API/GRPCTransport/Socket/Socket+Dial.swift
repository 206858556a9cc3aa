internal import Foundation
internal import Glibc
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
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        guard path.utf8.count < MemoryLayout.size(ofValue: address.sun_path) else {
            throw SocketError("connect", number: ENAMETOOLONG)
        }
        withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: path.utf8) }
        while true {
            do {
                return try await withUnsafeBytes(of: address) { [UInt8]($0) }.connected(AF_UNIX, on: poller)
            } catch let error as SocketError where error.number == EAGAIN {
                try await Task.sleep(for: fullQueueBackoff)
            }
        }
    }

    private static func connect(host: String, port: UInt16, on poller: SocketPoller) async throws -> Socket {
        let addresses = try await addresses(of: host, port: port)
        return try await withThrowingTaskGroup(of: Result<Socket, any Error>.self) { group in
            for (index, address) in addresses.enumerated() {
                group.addTask {
                    do {
                        try await Task.sleep(for: nextAddressDelay * index)
                        return .success(try await address.bytes.connected(address.family, on: poller))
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

    private struct Address: Sendable {
        let family: Int32
        let bytes: [UInt8]
    }

    /// Resolves a host name on a separate thread, because the system's resolver blocks.
    private static func addresses(of host: String, port: UInt16) async throws -> [Address] {
        try await withCheckedThrowingContinuation { continuation in
            Thread.detachNewThread { continuation.resume(with: Result { try resolve(host, port) }) }
        }
    }

    private static func resolve(_ host: String, _ port: UInt16) throws -> [Address] {
        var hints = addrinfo()
        hints.ai_socktype = Int32(SOCK_STREAM.rawValue)
        var found: UnsafeMutablePointer<addrinfo>?
        let status = getaddrinfo(host, String(port), &hints, &found)
        guard status == 0 else { throw NameResolutionError(reason: String(cString: gai_strerror(status))) }
        defer { freeaddrinfo(found) }
        return sequence(first: found) { $0?.pointee.ai_next }.compactMap { info in
            guard let info = info?.pointee else { return nil }
            return Address(
                family: info.ai_family,
                bytes: [UInt8](UnsafeRawBufferPointer(start: info.ai_addr, count: Int(info.ai_addrlen))))
        }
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
    var peerName: String {
        var storage = sockaddr_storage()
        var length = socklen_t(MemoryLayout<sockaddr_storage>.size)
        var host = [CChar](repeating: 0, count: Int(NI_MAXHOST))
        var port = [CChar](repeating: 0, count: Int(NI_MAXSERV))
        let status = withUnsafeMutablePointer(to: &storage) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { address in
                getpeername(descriptor, address, &length) == 0 && address.pointee.sa_family != AF_UNIX
                    ? getnameinfo(
                        address, length, &host, socklen_t(host.count), &port, socklen_t(port.count),
                        NI_NUMERICHOST | NI_NUMERICSERV) : -1
            }
        }
        guard status == 0 else { return "unix" }
        func text(_ bytes: [CChar]) -> String {
            String(decoding: bytes.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self)
        }
        return "\(storage.ss_family == AF_INET6 ? "ipv6" : "ipv4"):\(text(host)):\(text(port))"
    }

    /// The user and the process at the other end of a Unix socket; nil for TCP.
    var peerProcess: String? {
        // `struct ucred`: process, user, group.
        var ids = [UInt32](repeating: .max, count: 3)
        var length = socklen_t(3 * MemoryLayout<UInt32>.size)
        guard getsockopt(descriptor, SOL_SOCKET, SO_PEERCRED, &ids, &length) == 0, ids[1] != .max else { return nil }
        return "uid:\(ids[1]),pid:\(ids[0])"
    }
}

/// A failure to resolve a host name, with the resolver's message.
package struct NameResolutionError: Error, Hashable, Sendable, CustomStringConvertible {
    package let reason: String
    package var description: String { reason }
}

extension [UInt8] {
    /// Connects to the `sockaddr` that these bytes contain.
    fileprivate func connected(_ family: Int32, on poller: SocketPoller) async throws -> Socket {
        let descriptor = socket(
            family, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue | SOCK_NONBLOCK.rawValue), 0)
        guard descriptor >= 0 else { throw SocketError("socket") }
        let status = withUnsafeBytes { bytes in
            bytes.baseAddress.map {
                Glibc.connect(descriptor, $0.assumingMemoryBound(to: sockaddr.self), socklen_t(bytes.count))
            }
        }
        let number = errno
        guard status == 0 || number == EINPROGRESS else {
            close(descriptor)
            throw SocketError("connect", number: number)
        }
        let socket = try Socket(descriptor, on: poller)
        do {
            if status != 0 { try await socket.connected() }
        } catch {
            socket.close()
            throw error
        }
        socket.enableKeepalive()
        return socket
    }
}
