internal import Foundation
internal import GRPCTransport
internal import Glibc
package import Interfaces

/// A listening socket, to which clients can connect before the server accepts.
///
/// It is bound here and not by the transport, to report specific errors and to set a Unix socket's mode before anyone
/// can connect.
package struct ListeningSocket: Sendable {
    /// The address with its actual port.
    package let address: APIAddress
    package let descriptor: CInt
    /// Whether the socket and its path belong to the service manager.
    var isInherited = false

    static let backlog: CInt = 1024
    /// Owner and group may connect.
    static let unixMode: mode_t = 0o660

    /// Binds and listens.
    package static func open(_ address: APIAddress) throws(APIServerError) -> ListeningSocket {
        switch address {
        case .unix(let path): ListeningSocket(address: address, descriptor: try openUnix(path, address))
        case .tcp(let host, let port): try openTCP(host: host, port: port, address)
        }
    }

    /// Unlinks a Unix socket's path; the descriptor belongs to the transport by then.
    func removeName() {
        if !isInherited, case .unix(let path) = address { unlink(path) }
    }

    private static func openUnix(_ path: String, _ address: APIAddress) throws(APIServerError) -> CInt {
        guard let name = StreamAddress(path: path) else {
            throw .cannotListen(address, call: "bind", reason: "the path is too long")
        }
        try createParent(of: path, address)
        try removeStale(path, name, address)
        return try listen(at: name, address)
    }

    private static func createParent(of path: String, _ address: APIAddress) throws(APIServerError) {
        guard let slash = path.lastIndex(of: "/"), slash != path.startIndex else { return }
        let parent = String(path[..<slash])
        guard mkdir(parent, 0o755) == 0 || errno == EEXIST else { throw failure("mkdir \(parent)", address) }
    }

    /// Removes a socket file without a listener, which a killed process has left.
    private static func removeStale(
        _ path: String, _ name: StreamAddress, _ address: APIAddress
    ) throws(APIServerError) {
        guard let attributes = try? FileManager.default.attributesOfItem(atPath: path) else { return }
        guard attributes[.type] as? FileAttributeType == .typeSocket else {
            throw .cannotListen(address, call: "bind", reason: "the path exists and is not a socket; remove it")
        }
        let probe = socket(AF_UNIX, CInt(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue | SOCK_NONBLOCK.rawValue), 0)
        guard probe >= 0 else { throw failure("socket", address) }
        defer { _ = Glibc.close(probe) }
        // EAGAIN means that there is a listener whose backlog is full.
        if name.withPointer({ connect(probe, $0, $1) }) == 0 || errno == EAGAIN { throw .inUse(address) }
        guard unlink(path) == 0 || errno == ENOENT else { throw failure("unlink", address) }
    }

    private static func openTCP(
        host: String, port: UInt16, _ address: APIAddress
    ) throws(APIServerError) -> ListeningSocket {
        // As in Go, 0.0.0.0 includes IPv6 if the kernel has it.
        if host == "0.0.0.0" {
            do throws(APIServerError) {
                let both: ListeningSocket = try openTCP(host: "::", port: port, address)
                guard case .tcp(_, let actual) = both.address else { preconditionFailure("\(both.address) is no TCP") }
                return ListeningSocket(address: .tcp(host: host, port: actual), descriptor: both.descriptor)
            } catch {
                if case .inUse = error { throw error }
            }
        }
        let names: [StreamAddress]
        do throws(NameResolutionError) { names = try StreamAddress.resolve(host, port: port) } catch {
            throw .cannotListen(address, call: "resolve \(host)", reason: error.reason)
        }
        // A name may resolve to address families that this machine does not have.
        var lastError = APIServerError.cannotListen(address, call: "resolve \(host)", reason: "no address")
        for name in names {
            do throws(APIServerError) {
                let descriptor = try listen(at: name, address)
                if case .tcp(_, let actual)? = InheritedSockets.address(of: descriptor) {
                    return ListeningSocket(address: .tcp(host: host, port: actual), descriptor: descriptor)
                }
                lastError = failure("getsockname", address)
                _ = Glibc.close(descriptor)
            } catch { lastError = error }
        }
        throw lastError
    }

    private static func listen(at name: StreamAddress, _ address: APIAddress) throws(APIServerError) -> CInt {
        let descriptor = socket(name.family, CInt(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        guard descriptor >= 0 else { throw failure("socket", address) }
        do throws(APIServerError) {
            // Has no effect on a Unix socket.
            var one: CInt = 1
            setsockopt(descriptor, SOL_SOCKET, SO_REUSEADDR, &one, socklen_t(MemoryLayout<CInt>.size))
            var zero: CInt = 0
            setsockopt(descriptor, CInt(IPPROTO_IPV6), IPV6_V6ONLY, &zero, socklen_t(MemoryLayout<CInt>.size))
            guard name.withPointer({ bind(descriptor, $0, $1) }) == 0 else { throw failure("bind", address) }
            if case .unix(let path) = address, chmod(path, unixMode) != 0 { throw failure("chmod", address) }
            guard Glibc.listen(descriptor, backlog) == 0 else { throw failure("listen", address) }
        } catch {
            _ = Glibc.close(descriptor)
            throw error
        }
        return descriptor
    }

    private static func failure(_ call: String, _ address: APIAddress) -> APIServerError {
        guard errno != EADDRINUSE else { return .inUse(address) }
        return .cannotListen(address, call: call, reason: String(cString: strerror(errno)))
    }
}

/// The listening sockets that a service manager has passed to this process; see sd_listen_fds(3).
///
/// They outlive the process, so clients that connect during a restart wait for the new one.
package struct InheritedSockets: Sendable {
    /// The first descriptor; the others follow consecutively.
    private static let first: CInt = 3
    /// A larger count is treated as an error.
    private static let countMax: CInt = 64

    /// In the order of their descriptors.
    package private(set) var addresses: [APIAddress] = []

    /// No sockets.
    package init() {}

    /// Takes the `LISTEN_FDS` sockets if `LISTEN_PID` names this process, and marks them close-on-exec.
    ///
    /// - Throws: `APIServerError.badAddress` for a descriptor that is not a listening stream socket with a path or
    ///   port.
    package init(environment: [String: String]) throws(APIServerError) {
        guard environment["LISTEN_PID"] == String(getpid()), let text = environment["LISTEN_FDS"] else { return }
        guard let count = CInt(text), (0...Self.countMax).contains(count) else {
            throw .badAddress("fd://", reason: "LISTEN_FDS is '\(text)', not a number from 0 to \(Self.countMax)")
        }
        for descriptor in Self.first..<Self.first + count {
            guard Self.option(SO_ACCEPTCONN, of: descriptor) == 1,
                Self.option(SO_TYPE, of: descriptor) == CInt(SOCK_STREAM.rawValue),
                fcntl(descriptor, F_SETFD, FD_CLOEXEC) == 0, let address = Self.address(of: descriptor)
            else {
                throw .badAddress(
                    "fd://\(descriptor)",
                    reason: "the socket unit needs ListenStream= with a path or a port, and Accept=no")
            }
            addresses.append(address)
        }
    }

    /// Returns the inherited socket for an address, or else opens a new one.
    func socket(at address: APIAddress) throws(APIServerError) -> ListeningSocket {
        guard let index = addresses.firstIndex(of: address) else { return try ListeningSocket.open(address) }
        return ListeningSocket(address: address, descriptor: Self.first + CInt(index), isInherited: true)
    }

    private static func option(_ name: CInt, of descriptor: CInt) -> CInt? {
        var value: CInt = 0
        var length = socklen_t(MemoryLayout<CInt>.size)
        return getsockopt(descriptor, SOL_SOCKET, name, &value, &length) == 0 ? value : nil
    }

    /// The address that a socket is bound to.
    static func address(of descriptor: CInt) -> APIAddress? {
        guard let name = StreamAddress(reading: { getsockname(descriptor, $0, $1) }) else { return nil }
        if let path = name.path { return try? APIAddress("unix://" + path) }
        return name.endpoint.map { .tcp(host: $0.host, port: $0.port) }
    }
}
