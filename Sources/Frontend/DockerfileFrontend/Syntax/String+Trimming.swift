extension StringProtocol where SubSequence == Substring {
    /// The text without leading and trailing white space.
    var trimmed: Substring {
        var rest = drop(while: \.isWhitespace)
        while rest.last?.isWhitespace == true { rest.removeLast() }
        return rest
    }
}

extension String {
    /// Returns the text after `prefix`, or nil if it does not start with `prefix`.
    func cutPrefix(_ prefix: String) -> String? { hasPrefix(prefix) ? String(dropFirst(prefix.count)) : nil }

    /// Replaces the suffix `old`, if the text has it.
    func replacingLast(_ old: String, with new: String) -> String {
        hasSuffix(old) ? String(dropLast(old.count)) + new : self
    }
}
