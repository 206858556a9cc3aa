internal import Glibc

/// The listening sockets that a service manager has passed to this process, as sd_listen_fds(3) describes it.
///
/// They outlive the process: clients that connect between two nodes wait for the second one.
package struct InheritedSockets: Sendable {
    /// The number of the first one; the others follow it.
    private static let first: CInt = 3
    /// More than any unit has; a larger count is a mistake.
    private static let countMax: CInt = 64

    /// In the order of their descriptors.
    package private(set) var addresses: [APIAddress] = []

    /// No sockets.
    package init() {}

    /// Takes the sockets that `LISTEN_FDS` counts, if `LISTEN_PID` names this process; children do not inherit them.
    ///
    /// - Throws: `APIServerError.badAddress` for a descriptor that is no listening stream socket with a path or a port.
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

    /// The socket that listens at an address: the inherited one, else a new one.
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
