internal import Glibc

/// Converts IP addresses between the bytes of a DNS record and text.
enum IPAddressText {
    /// Formats 4 or 16 bytes; nil for other sizes and for addresses that cannot be a node's.
    static func text(of bytes: [UInt8]) -> String? {
        switch bytes.count {
        case 4:
            guard bytes[0] != 0, bytes[0] < 224 else { return nil }
            return bytes.map { "\($0)" }.joined(separator: ".")
        case 16:
            // Multicast, link-local, unspecified.
            guard bytes[0] != 0xFF, !(bytes[0] == 0xFE && bytes[1] & 0xC0 == 0x80), bytes.contains(where: { $0 != 0 })
            else { return nil }
            return stride(from: 0, to: 16, by: 2).map {
                String(Int(bytes[$0]) << 8 | Int(bytes[$0 + 1]), radix: 16)
            }.joined(separator: ":")
        default: return nil
        }
    }

    /// Parses an address into 4 or 16 bytes; nil if it is invalid.
    static func bytes(of text: String) -> [UInt8]? {
        var bytes = [UInt8](repeating: 0, count: 16)
        if inet_pton(AF_INET, text, &bytes) == 1 { return Array(bytes.prefix(4)) }
        // An IPv6 address with a dotted tail is not announced.
        return !text.utf8.contains(UInt8(ascii: ".")) && inet_pton(AF_INET6, text, &bytes) == 1 ? bytes : nil
    }
}
