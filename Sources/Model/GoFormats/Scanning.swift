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
}

extension Character {
    var isASCIIDigit: Bool { isASCII && isNumber }
}

extension String {
    /// Formats a non-negative number with leading zeros.
    init(_ value: some BinaryInteger, width: Int, radix: Int = 10) {
        let digits = String(value, radix: radix)
        self = String(repeating: "0", count: Swift.max(0, width - digits.utf8.count)) + digits
    }
}
