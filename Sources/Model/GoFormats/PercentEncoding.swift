/// Percent-encoding of URL components (RFC 3986 §2.1).
package enum PercentEncoding {
    private static let digits: [UInt8] = Array("0123456789ABCDEF".utf8)

    /// Escapes every byte except unreserved characters and the ASCII characters in `kept`.
    package static func encode(_ text: some StringProtocol, keeping kept: String = "") -> String {
        let others: String = "-_.~" + kept
        return encode(bytes: Array(text.utf8)) { $0.isASCIIAlphanumeric || others.utf8.contains($0) }
    }

    /// Escapes every byte except those that satisfy `isKept`, which must be ASCII.
    package static func encode(bytes: [UInt8], isKept: (UInt8) -> Bool) -> String {
        var text: [UInt8] = []
        for byte in bytes {
            if isKept(byte) {
                text.append(byte)
            } else {
                text.append(contentsOf: [UInt8(ascii: "%"), digits[Int(byte >> 4)], digits[Int(byte & 15)]])
            }
        }
        return String(decoding: text, as: UTF8.self)
    }

    /// Replaces all escapes.
    ///
    /// Returns the text unchanged if one of them is malformed.
    package static func decode(_ text: Substring) -> String {
        var bytes: [UInt8] = []
        var rest = text.utf8
        while let byte = rest.popFirst() {
            guard byte == UInt8(ascii: "%") else {
                bytes.append(byte)
                continue
            }
            guard rest.count >= 2, let value = UInt8(String(decoding: rest.prefix(2), as: UTF8.self), radix: 16) else {
                return String(text)
            }
            bytes.append(value)
            rest = rest.dropFirst(2)
        }
        return String(decoding: bytes, as: UTF8.self)
    }
}
