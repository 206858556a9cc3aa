internal import Foundation
internal import Glibc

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
        try createParent(of: path, address)
        try removeStale(path, address)
        let descriptor = socket(AF_UNIX, CInt(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        guard descriptor >= 0 else { throw failure("socket", address) }
        do throws(APIServerError) {
            let bound = withUnixAddress(path) { bind(descriptor, $0, $1) }
            guard bound == 0 else { throw errno == EADDRINUSE ? .inUse(address) : failure("bind", address) }
            guard chmod(path, unixMode) == 0 else { throw failure("chmod", address) }
            guard listen(descriptor, backlog) == 0 else { throw failure("listen", address) }
        } catch {
            _ = Glibc.close(descriptor)
            throw error
        }
        return descriptor
    }

    private static func createParent(of path: String, _ address: APIAddress) throws(APIServerError) {
        guard let slash = path.lastIndex(of: "/"), slash != path.startIndex else { return }
        let parent = String(path[..<slash])
        guard mkdir(parent, 0o755) == 0 || errno == EEXIST else { throw failure("mkdir \(parent)", address) }
    }

    /// Removes a socket file without a listener, which a killed process has left.
    private static func removeStale(_ path: String, _ address: APIAddress) throws(APIServerError) {
        guard let attributes = try? FileManager.default.attributesOfItem(atPath: path) else { return }
        guard attributes[.type] as? FileAttributeType == .typeSocket else {
            throw .cannotListen(address, call: "bind", reason: "the path exists and is not a socket; remove it")
        }
        let probe = socket(AF_UNIX, CInt(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue | SOCK_NONBLOCK.rawValue), 0)
        guard probe >= 0 else { throw failure("socket", address) }
        defer { _ = Glibc.close(probe) }
        // EAGAIN means that there is a listener whose backlog is full.
        if withUnixAddress(path, { connect(probe, $0, $1) }) == 0 || errno == EAGAIN { throw .inUse(address) }
        guard unlink(path) == 0 || errno == ENOENT else { throw failure("unlink", address) }
    }

    private static func openTCP(
        host: String, port: UInt16, _ address: APIAddress
    ) throws(APIServerError) -> ListeningSocket {
        var hints = addrinfo()
        hints.ai_socktype = CInt(SOCK_STREAM.rawValue)
        hints.ai_flags = AI_PASSIVE
        var found: UnsafeMutablePointer<addrinfo>?
        let status = getaddrinfo(host, String(port), &hints, &found)
        guard status == 0, let found else {
            throw .cannotListen(address, call: "resolve \(host)", reason: String(cString: gai_strerror(status)))
        }
        defer { freeaddrinfo(found) }
        // A name may resolve to address families that this machine does not have.
        var next: UnsafeMutablePointer<addrinfo>? = found
        var failure = APIServerError.cannotListen(address, call: "resolve \(host)", reason: "no address")
        while let info = next?.pointee {
            do throws(APIServerError) { return try openTCP(info, host: host, address) } catch { failure = error }
            next = info.ai_next
        }
        throw failure
    }

    private static func openTCP(
        _ info: addrinfo, host: String, _ address: APIAddress
    ) throws(APIServerError) -> ListeningSocket {
        let descriptor = socket(info.ai_family, CInt(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        guard descriptor >= 0 else { throw failure("socket", address) }
        do throws(APIServerError) {
            var one: CInt = 1
            setsockopt(descriptor, SOL_SOCKET, SO_REUSEADDR, &one, socklen_t(MemoryLayout<CInt>.size))
            guard bind(descriptor, info.ai_addr, info.ai_addrlen) == 0 else {
                throw errno == EADDRINUSE ? .inUse(address) : failure("bind", address)
            }
            guard listen(descriptor, backlog) == 0 else {
                throw errno == EADDRINUSE ? .inUse(address) : failure("listen", address)
            }
            guard case .tcp(_, let actual)? = InheritedSockets.address(of: descriptor) else {
                throw failure("getsockname", address)
            }
            return ListeningSocket(address: .tcp(host: host, port: actual), descriptor: descriptor)
        } catch {
            _ = Glibc.close(descriptor)
            throw error
        }
    }

    private static func withUnixAddress(
        _ path: String, _ body: (UnsafePointer<sockaddr>, socklen_t) -> CInt
    ) -> CInt {
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        withUnsafeMutableBytes(of: &address.sun_path) { target in
            target.copyBytes(from: path.utf8.prefix(APIAddress.pathBytesMax))
        }
        return withUnsafePointer(to: &address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                body($0, socklen_t(MemoryLayout<sockaddr_un>.size))
            }
        }
    }

    private static func failure(_ call: String, _ address: APIAddress) -> APIServerError {
        .cannotListen(address, call: call, reason: String(cString: strerror(errno)))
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
        var storage = sockaddr_storage()
        var length = socklen_t(MemoryLayout<sockaddr_storage>.size)
        return withUnsafeMutablePointer(to: &storage) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { name -> APIAddress? in
                guard getsockname(descriptor, name, &length) == 0 else { return nil }
                // A path, or a port in network order, follows the two bytes of the family.
                let rest = UnsafeRawBufferPointer(start: name, count: Int(length)).dropFirst(2)
                if CInt(name.pointee.sa_family) == AF_UNIX {
                    return try? APIAddress("unix://" + String(decoding: rest.prefix { $0 != 0 }, as: UTF8.self))
                }
                var host = [CChar](repeating: 0, count: Int(NI_MAXHOST))
                guard getnameinfo(name, length, &host, socklen_t(NI_MAXHOST), nil, 0, NI_NUMERICHOST) == 0 else {
                    return nil
                }
                return .tcp(
                    host: String(decoding: host.prefix { $0 != 0 }.map(UInt8.init(bitPattern:)), as: UTF8.self),
                    port: rest.prefix(2).reduce(UInt16(0)) { $0 << 8 | UInt16($1) })
            }
        }
    }
}
