extension StringProtocol where SubSequence == Substring {
    /// The text without leading and trailing white space.
    var trimmed: Substring {
        var rest = drop(while: \.isWhitespace)
        while rest.last?.isWhitespace == true { rest.removeLast() }
        return rest
    }
}

extension String {
    /// The text after `prefix`; nil when it does not begin with it.
    func cutPrefix(_ prefix: String) -> String? { hasPrefix(prefix) ? String(dropFirst(prefix.count)) : nil }

    /// With the end `old` replaced, if it ends so.
    func replacingLast(_ old: String, with new: String) -> String {
        hasSuffix(old) ? String(dropLast(old.count)) + new : self
    }
}
