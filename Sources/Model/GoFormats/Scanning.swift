extension Substring {
    /// Removes and returns the longest prefix whose characters satisfy `predicate`.
    @discardableResult
    mutating func removePrefix(while predicate: (Character) -> Bool) -> Substring {
        let prefix = prefix(while: predicate)
        self = self[prefix.endIndex...]
        return prefix
    }
}

extension Collection {
    /// The collection, or nil if it is empty.
    package var nonEmpty: Self? { isEmpty ? nil : self }
}

extension StringProtocol {
    /// Splits at the first separator, like Go's `strings.Cut`; `after` is nil if there is none.
    package func cut(at separator: Character) -> (before: String, after: String?) {
        guard let position = firstIndex(of: separator) else { return (String(self), nil) }
        return (String(self[..<position]), String(self[index(after: position)...]))
    }

    /// Whether the text has only ASCII letters, ASCII digits and the ASCII characters in `others`; true if it is empty.
    @inlinable package func isAlphanumeric(or others: String = "") -> Bool {
        utf8.allSatisfy { (byte: UInt8) in byte.isASCIIAlphanumeric || others.utf8.contains(byte) }
    }
}

extension UInt8 {
    @inlinable package var isASCIIAlphanumeric: Bool {
        switch self {
        case UInt8(ascii: "a")...UInt8(ascii: "z"), UInt8(ascii: "A")...UInt8(ascii: "Z"),
            UInt8(ascii: "0")...UInt8(ascii: "9"):
            true
        default: false
        }
    }
}

extension Character {
    var isASCIIDigit: Bool { isASCII && isNumber }
}

extension String {
    /// Formats a non-negative number with leading zeros.
    @inlinable package init(_ value: some BinaryInteger, width: Int, radix: Int = 10) {
        let digits = String(value, radix: radix)
        self = String(repeating: "0", count: Swift.max(0, width - digits.utf8.count)) + digits
    }
}
