internal import IPAddresses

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
        guard text.contains("/"), !text.contains(":"), let network = IPNetwork(text),
            let block = IPv4Subnet(Self.number(network.address), prefixLength: network.prefixLength),
            block.first == Self.number(network.address)
        else { return nil }
        self = block
    }

    package var description: String { "\(self[0])/\(prefixLength)" }

    package var count: Int { 1 << (32 - prefixLength) }

    /// The address at this offset in the subnet, as text.
    subscript(_ index: Int) -> String {
        IPAddress(bytes: withUnsafeBytes(of: (first + UInt32(index)).bigEndian) { Array($0) }).text
    }

    package func overlaps(_ other: IPv4Subnet) -> Bool {
        let mask = Self.mask(min(prefixLength, other.prefixLength))
        return first & mask == other.first & mask
    }

    func contains(_ address: String) -> Bool {
        IPAddress(address).map { $0.isIPv4 && Self.number($0) & Self.mask(prefixLength) == first } ?? false
    }

    private static func mask(_ length: Int) -> UInt32 { length == 0 ? 0 : ~0 << UInt32(32 - length) }

    private static func number(_ address: IPAddress) -> UInt32 { address.bytes.reduce(0) { $0 << 8 | UInt32($1) } }
}
