internal import Files
package import Glibc

/// The address of a stream socket in the kernel's format (`sockaddr`).
package struct StreamAddress: Sendable {
    private let bytes: [UInt8]

    private init(bytes: UnsafeRawBufferPointer) { self.bytes = Array(bytes) }

    /// The address of a Unix socket; nil if the path is too long.
    package init?(path: String) {
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        guard path.utf8.count < MemoryLayout.size(ofValue: address.sun_path) else { return nil }
        withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: path.utf8) }
        bytes = withUnsafeBytes(of: address) { Array($0) }
    }

    /// Reads an address with `getsockname` or `getpeername`; nil if the call fails.
    package init?(reading call: (UnsafeMutablePointer<sockaddr>, UnsafeMutablePointer<socklen_t>) -> Int32) {
        var storage = sockaddr_storage()
        var length = socklen_t(MemoryLayout<sockaddr_storage>.size)
        let status = withUnsafeMutablePointer(to: &storage) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { call($0, &length) }
        }
        guard status == 0 else { return nil }
        bytes = withUnsafeBytes(of: storage) { Array($0.prefix(Int(length))) }
    }

    /// Resolves a host name; blocks the thread.
    package static func resolve(_ host: String, port: UInt16) throws(NameResolutionError) -> [StreamAddress] {
        var hints = addrinfo()
        hints.ai_socktype = Int32(SOCK_STREAM.rawValue)
        var found: UnsafeMutablePointer<addrinfo>?
        let status = getaddrinfo(host, String(port), &hints, &found)
        guard status == 0 else { throw NameResolutionError(reason: String(cString: gai_strerror(status))) }
        defer { freeaddrinfo(found) }
        return sequence(first: found) { $0?.pointee.ai_next }.compactMap { $0?.pointee }.map {
            StreamAddress(bytes: UnsafeRawBufferPointer(start: $0.ai_addr, count: Int($0.ai_addrlen)))
        }
    }

    package var family: Int32 { Int32(bytes.withUnsafeBytes { $0.loadUnaligned(as: sa_family_t.self) }) }

    /// The path of a Unix socket, which follows the two bytes of the family; nil for other families.
    package var path: String? {
        family == AF_UNIX ? String(decoding: bytes.dropFirst(2).prefix { $0 != 0 }, as: UTF8.self) : nil
    }

    /// The numeric host and the port, which follows the family in network order; nil for a Unix socket.
    package var endpoint: (host: String, port: UInt16)? {
        var host = [CChar](repeating: 0, count: Int(NI_MAXHOST))
        guard family != AF_UNIX,
            withPointer({ getnameinfo($0, $1, &host, socklen_t(NI_MAXHOST), nil, 0, NI_NUMERICHOST) }) == 0
        else { return nil }
        return (String(nulTerminated: host), UInt16(bytes[2]) << 8 | UInt16(bytes[3]))
    }

    /// Passes the address and its length to a system call, and returns its result.
    package func withPointer(_ call: (UnsafePointer<sockaddr>?, socklen_t) -> Int32) -> Int32 {
        bytes.withUnsafeBytes { call($0.baseAddress?.assumingMemoryBound(to: sockaddr.self), socklen_t($0.count)) }
    }
}

/// A failure to resolve a host name, with the resolver's message.
package struct NameResolutionError: Error, Hashable, Sendable, CustomStringConvertible {
    package let reason: String
    package var description: String { reason }
}
