internal import Glibc

/// An IP address; an IPv4-mapped IPv6 address equals its IPv4 address.
package struct IPAddress: Sendable, Hashable, CustomStringConvertible {
    private static let mappedPrefix = [UInt8](repeating: 0, count: 10) + [0xff, 0xff]

    /// 4 or 16 bytes in network order.
    private let bytes: [UInt8]

    /// `bytes` are 4 or 16, in network order.
    package init(bytes: [UInt8]) { self.bytes = bytes.starts(with: Self.mappedPrefix) ? bytes.suffix(4) : bytes }

    /// Parses an address, including the octal, hexadecimal and short forms of inet_aton(3).
    package init?(_ text: String) {
        var (v4, v6) = (in_addr(), in6_addr())
        if inet_pton(AF_INET6, text, &v6) == 1 {
            self.init(bytes: withUnsafeBytes(of: v6) { Array($0) })
        } else if inet_aton(text, &v4) != 0 {
            self.init(bytes: withUnsafeBytes(of: v4) { Array($0) })
        } else {
            return nil
        }
    }

    /// Reads a `sockaddr`; returns nil unless its family is IPv4 or IPv6.
    static func parse(socketAddress pointer: UnsafeRawPointer) -> (address: IPAddress, port: UInt16)? {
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

    /// Returns the addresses of this machine's interfaces, or nil if they cannot be listed.
    static func local() -> Set<IPAddress>? {
        var first: UnsafeMutablePointer<ifaddrs>?
        guard getifaddrs(&first) == 0, let first else { return nil }
        defer { freeifaddrs(first) }
        let addresses = sequence(first: first) { $0.pointee.ifa_next }.compactMap { $0.pointee.ifa_addr }
        return Set(addresses.compactMap { parse(socketAddress: $0)?.address })
    }

    var bitCount: Int { bytes.count * 8 }

    /// Whether the address is of the same family as `network`, and starts with the same bits.
    func hasPrefix(_ network: IPAddress, bits: Int) -> Bool {
        bitCount == network.bitCount
            && (0..<bits).allSatisfy { (bytes[$0 / 8] ^ network.bytes[$0 / 8]) & (0x80 >> UInt8($0 % 8)) == 0 }
    }

    /// Whether the address leads to this machine, whatever its interfaces are.
    var isLoopbackOrUnspecified: Bool {
        if bytes.count == 4 { return bytes[0] == 127 || bytes == [0, 0, 0, 0] }
        return bytes.dropLast().allSatisfy { $0 == 0 } && bytes[15] <= 1
    }

    /// The address as in a URL, where IPv6 has brackets.
    package var description: String {
        if bytes.count == 4 { return bytes.map { String($0) }.joined(separator: ".") }
        var text = [CChar](repeating: 0, count: Int(INET6_ADDRSTRLEN))
        inet_ntop(AF_INET6, bytes, &text, socklen_t(INET6_ADDRSTRLEN))
        return "[" + String(decoding: text.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self) + "]"
    }
}
