internal import Glibc

/// An IPv4 subnet in CIDR form.
package struct IPv4Subnet: Hashable, Sendable, CustomStringConvertible {
    /// The network address, in host byte order.
    let first: UInt32
    package let prefixLength: Int

    /// Fails unless the prefix length is between 0 and 32.
    init?(_ address: UInt32, prefixLength: Int) {
        guard (0...32).contains(prefixLength) else { return nil }
        self.prefixLength = prefixLength
        first = address & Self.mask(prefixLength)
    }

    /// Parses a subnet such as `10.112.0.0/20`; fails if it is malformed or has host bits set.
    package init?(_ text: String) {
        let parts = text.split(separator: "/", omittingEmptySubsequences: false)
        guard parts.count == 2, let length = Int(parts[1]), let address = Self.number(String(parts[0])),
            let block = IPv4Subnet(address, prefixLength: length), block.first == address
        else { return nil }
        self = block
    }

    package var description: String { "\(self[0])/\(prefixLength)" }

    package var count: Int { 1 << (32 - prefixLength) }

    /// The address at this offset in the subnet, as text.
    subscript(_ index: Int) -> String { Self.text(first + UInt32(index)) }

    package func overlaps(_ other: IPv4Subnet) -> Bool {
        let mask = Self.mask(min(prefixLength, other.prefixLength))
        return first & mask == other.first & mask
    }

    func contains(_ address: String) -> Bool {
        Self.number(address).map { $0 & Self.mask(prefixLength) == first } ?? false
    }

    private static func mask(_ length: Int) -> UInt32 { length == 0 ? 0 : ~0 << UInt32(32 - length) }

    private static func number(_ text: String) -> UInt32? {
        var address = in_addr()
        return inet_pton(AF_INET, text, &address) == 1 ? UInt32(bigEndian: address.s_addr) : nil
    }

    private static func text(_ number: UInt32) -> String {
        [24, 16, 8, 0].map { String(number >> $0 & 255) }.joined(separator: ".")
    }
}
