internal import PathPatterns

/// A part of a snapshot whose content an op reads.
package struct ContentSelection: Hashable, Sendable {
    /// The path from the snapshot's root, with or without a leading `/`.
    ///
    /// `..` cannot leave the root.
    package var path: String
    /// Whether `path` may be a Go pattern.
    ///
    /// A pattern without matches selects nothing and is not an error.
    package var allowsWildcards: Bool
    /// Whether a symbolic link at `path` itself is followed.
    package var followsSymlinks: Bool
    /// `.dockerignore` patterns relative to the selected path; none means everything.
    package var includePatterns: [String]
    package var excludePatterns: [String]
    /// Paths from the snapshot's root that must exist regardless of the patterns; they are not part of any key.
    package var requiredPaths: [String]

    package init(
        path: String, allowsWildcards: Bool = false, followsSymlinks: Bool = true, includePatterns: [String] = [],
        excludePatterns: [String] = [], requiredPaths: [String] = []
    ) {
        self.path = path
        self.allowsWildcards = allowsWildcards
        self.followsSymlinks = followsSymlinks
        self.includePatterns = includePatterns
        self.excludePatterns = excludePatterns
        self.requiredPaths = requiredPaths
    }

    /// Whether `path` is a pattern.
    ///
    /// Clients allow wildcards on every copy, but a missing literal path must still be an error.
    var isPattern: Bool { allowsWildcards && GoPattern.hasWildcards(path) }

    /// Returns nil if there are no patterns.
    func filter() throws(TreeError) -> CopyFilter? {
        do { return try CopyFilter(includes: includePatterns, excludes: excludePatterns) } catch {
            throw .malformedPattern("\(error)")
        }
    }
}
