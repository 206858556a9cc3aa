internal import CUV
internal import Glibc
internal import IPAddresses

extension SocketAddress {
    /// Returns the source address of packets to `target`, or nil if there is no route.
    ///
    /// It connects a UDP socket, which sends nothing.
    package static func ofRoute(to target: SocketAddress) -> SocketAddress? {
        let family = target.isIPv6 ? AF_INET6 : AF_INET
        let socket = Glibc.socket(family, Int32(SOCK_DGRAM.rawValue) | Int32(SOCK_CLOEXEC.rawValue), 0)
        guard socket >= 0 else { return nil }
        defer { close(socket) }
        let length = socklen_t(target.isIPv6 ? MemoryLayout<sockaddr_in6>.size : MemoryLayout<sockaddr_in>.size)
        guard let status = try? target.withKernelForm({ connect(socket, $0, length) }), status == 0 else { return nil }
        return IPAddress.local(of: socket).map { SocketAddress(host: $0.address.text, port: $0.port) }
    }

    /// Whether this is the unspecified address, which binds to all interfaces.
    package var isWildcard: Bool { host == "0.0.0.0" || host == "::" }

    /// Whether the address is link-local (RFC 3927, RFC 4291 section 2.5.6).
    package var isLinkLocal: Bool { IPAddress(host)?.isLinkLocal == true }
}

/// A network interface with one of its addresses.
package struct NetworkInterface: Hashable, Sendable {
    package let name: String
    /// The address, with port 0.
    package let address: SocketAddress

    /// One entry for each address of each interface that is up, except loopback.
    package static var all: [NetworkInterface] {
        var list: UnsafeMutablePointer<uv_interface_address_t>?
        var count: Int32 = 0
        guard uv_interface_addresses(&list, &count) == 0, let list else { return [] }
        defer { uv_free_interface_addresses(list, count) }
        return (0..<Int(count)).compactMap { index in
            guard list[index].is_internal == 0, let name = list[index].name else { return nil }
            let address = withUnsafeBytes(of: &list[index].address) { bytes -> SocketAddress? in
                guard let start = bytes.baseAddress else { return nil }
                return SocketAddress(start.assumingMemoryBound(to: sockaddr.self))
            }
            return address.map {
                NetworkInterface(name: String(cString: name), address: SocketAddress(host: $0.host, port: 0))
            }
        }
    }

    /// Returns libuv's identifier of the interface for a multicast group: its address, or its name for IPv6.
    func address(ofGroup group: SocketAddress) -> String { group.isIPv6 ? "::%\(name)" : address.host }
}
