/// The include and exclude patterns of a copy, relative to the copied path.
///
/// A path is selected if it is not excluded, and is included or there are no include patterns. Copying, content digests
/// and partial pulls share this filter, so that they agree on the selected entries.
package struct CopyFilter: Sendable {
    private let includes: PatternMatcher?
    private let excludes: PatternMatcher?

    /// Returns nil if there are no patterns, which selects everything.
    package init?(includes: [String], excludes: [String]) throws(PatternError) {
        guard !includes.isEmpty || !excludes.isEmpty else { return nil }
        self.includes = includes.isEmpty ? nil : try PatternMatcher(includes)
        self.excludes = excludes.isEmpty ? nil : try PatternMatcher(excludes: excludes)
    }

    /// Returns whether an entry is selected.
    ///
    /// The path is relative and slash-separated.
    package func selects(_ path: String) -> Bool {
        (includes?.matches(path) ?? true) && !(excludes?.matches(path) ?? false)
    }

    /// Returns whether a directory must be traversed, because it or something below it may be selected.
    package func entersDirectory(_ path: String) -> Bool {
        if selects(path) { return true }
        if let includes, !includes.matches(path), !includes.mayMatchBelow(path) { return false }
        guard let excludes, excludes.matches(path) else { return true }
        return excludes.mayNegateBelow(path)
    }
}
