internal import Glibc

/// An IP address; an IPv4-mapped IPv6 address equals its IPv4 address.
package struct IPAddress: Sendable, Hashable, CustomStringConvertible {
    private static let mappedPrefix = [UInt8](repeating: 0, count: 10) + [0xff, 0xff]

    /// 4 or 16 bytes in network order.
    package let bytes: [UInt8]

    /// `bytes` are 4 or 16, in network order.
    package init(bytes: [UInt8]) { self.bytes = bytes.starts(with: Self.mappedPrefix) ? bytes.suffix(4) : bytes }

    /// Parses four decimal numbers, or an IPv6 address without brackets and zone.
    package init?(_ text: String) {
        let isIPv6 = text.utf8.contains(UInt8(ascii: ":"))
        var bytes = [UInt8](repeating: 0, count: isIPv6 ? 16 : 4)
        guard !text.utf8.contains(0), inet_pton(isIPv6 ? AF_INET6 : AF_INET, text, &bytes) == 1 else { return nil }
        self.init(bytes: bytes)
    }

    /// Parses the host of a URL, where IPv6 has brackets.
    package init?(urlHost host: Substring) {
        let hasBrackets = host.first == "[" && host.last == "]" && host.contains(":")
        self.init(String(hasBrackets ? host.dropFirst().dropLast() : host))
    }

    /// Parses whatever a resolver takes for an address, for checks that no spelling may evade.
    ///
    /// That includes the octal, hexadecimal and short forms of inet_aton(3). Brackets are ignored.
    package init?(anySpelling text: String) {
        let bare = text.filter { $0 != "[" && $0 != "]" }
        var (v4, v6) = (in_addr(), in6_addr())
        if inet_pton(AF_INET6, bare, &v6) == 1 {
            self.init(bytes: withUnsafeBytes(of: v6) { Array($0) })
        } else if inet_aton(bare, &v4) != 0 {
            self.init(bytes: withUnsafeBytes(of: v4) { Array($0) })
        } else {
            return nil
        }
    }

    /// Reads a `sockaddr`; returns nil unless its family is IPv4 or IPv6.
    package static func parse(socketAddress pointer: UnsafeRawPointer) -> (address: IPAddress, port: UInt16)? {
        switch Int32(pointer.loadUnaligned(as: sa_family_t.self)) {
        case AF_INET:
            let value = pointer.loadUnaligned(as: sockaddr_in.self)
            return (IPAddress(bytes: withUnsafeBytes(of: value.sin_addr) { Array($0) }), value.sin_port.bigEndian)
        case AF_INET6:
            let value = pointer.loadUnaligned(as: sockaddr_in6.self)
            return (IPAddress(bytes: withUnsafeBytes(of: value.sin6_addr) { Array($0) }), value.sin6_port.bigEndian)
        default: return nil
        }
    }

    /// Returns the other end of a socket as `FAMILY:HOST:PORT`, the form of gRPC; nil unless it has an IP address.
    package static func peerName(of socket: Int32) -> String? {
        peer(of: socket).map { "\($0.address.isIPv4 ? "ipv4" : "ipv6"):\($0.address.text):\($0.port)" }
    }

    /// Returns the other end of a socket; nil unless it has an IP address.
    package static func peer(of socket: Int32) -> (address: IPAddress, port: UInt16)? {
        endpoint { getpeername(socket, $0, $1) }
    }

    /// Returns this end of a socket; nil unless it has an IP address.
    package static func local(of socket: Int32) -> (address: IPAddress, port: UInt16)? {
        endpoint { getsockname(socket, $0, $1) }
    }

    private static func endpoint(
        _ call: (UnsafeMutablePointer<sockaddr>, UnsafeMutablePointer<socklen_t>) -> Int32
    ) -> (address: IPAddress, port: UInt16)? {
        var storage: sockaddr_storage = sockaddr_storage()
        var length: socklen_t = socklen_t(MemoryLayout<sockaddr_storage>.size)
        return withUnsafeMutablePointer(to: &storage) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { name in
                call(name, &length) == 0 ? parse(socketAddress: name) : nil
            }
        }
    }

    /// Returns the addresses of this machine's interfaces, or nil if they cannot be listed.
    package static func ofInterfaces() -> [(interface: String, address: IPAddress)]? {
        var first: UnsafeMutablePointer<ifaddrs>?
        guard getifaddrs(&first) == 0, let first else { return nil }
        defer { freeifaddrs(first) }
        return sequence(first: first) { $0.pointee.ifa_next }.compactMap { entry in
            guard let name = entry.pointee.ifa_addr, let address = parse(socketAddress: name)?.address else {
                return nil
            }
            return (String(cString: entry.pointee.ifa_name), address)
        }
    }

    /// Whether `host[:port]` is `localhost` or a loopback address in its standard form.
    package static func isLoopback(authority: String) -> Bool {
        let end = authority.first == "[" ? authority.firstIndex(of: "]") : nil
        let host = authority[..<(authority[(end ?? authority.startIndex)...].firstIndex(of: ":") ?? authority.endIndex)]
        return host == "localhost" || IPAddress(urlHost: host)?.isLoopback == true
    }

    package var isIPv4: Bool { bytes.count == 4 }

    /// Whether it is in 127.0.0.0/8, or is ::1.
    package var isLoopback: Bool { isIPv4 ? bytes[0] == 127 : bytes.drop { $0 == 0 } == [1] }

    /// Whether it is 0.0.0.0 or ::, which bind to all interfaces and connect to this machine.
    package var isUnspecified: Bool { bytes.allSatisfy { $0 == 0 } }

    /// Whether it is in 169.254.0.0/16 (RFC 3927) or fe80::/10 (RFC 4291 §2.5.6).
    package var isLinkLocal: Bool {
        isIPv4 ? bytes.starts(with: [169, 254]) : bytes[0] == 0xfe && bytes[1] & 0xc0 == 0x80
    }

    /// The standard form (RFC 5952), without brackets.
    package var text: String {
        if isIPv4 { return bytes.map { String($0) }.joined(separator: ".") }
        var text = [CChar](repeating: 0, count: Int(INET6_ADDRSTRLEN))
        inet_ntop(AF_INET6, bytes, &text, socklen_t(INET6_ADDRSTRLEN))
        return String(decoding: text.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }

    /// The address as in a URL, where IPv6 has brackets.
    package var description: String { isIPv4 ? text : "[\(text)]" }
}
