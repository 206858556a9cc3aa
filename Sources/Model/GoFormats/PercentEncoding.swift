/// Percent-encoding of URL components (RFC 3986 §2.1).
package enum PercentEncoding {
    /// Escapes every byte except unreserved characters and those in `kept`.
    package static func encode(_ text: some StringProtocol, keeping kept: String = "") -> String {
        text.utf8.map { byte in
            let character = Character(Unicode.Scalar(byte))
            let isKept =
                byte < 0x80 && (character.isLetter || character.isNumber || ("-_.~" + kept).contains(character))
            return isKept ? String(character) : "%" + String(byte, width: 2, radix: 16).uppercased()
        }.joined()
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
