extension String {
    /// The text after `prefix`; nil when it does not begin with it.
    func cutPrefix(_ prefix: String) -> String? { hasPrefix(prefix) ? String(dropFirst(prefix.count)) : nil }

    /// With the end `old` replaced, if it ends so.
    func replacingLast(_ old: String, with new: String) -> String {
        hasSuffix(old) ? String(dropLast(old.count)) + new : self
    }
}
