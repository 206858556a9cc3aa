internal import PathPatterns

/// The part of a tree that an operation reads.
package struct ContentSelector: Sendable, Hashable {
    /// The path from the tree's root, with or without a leading `/`.
    ///
    /// `..` cannot leave the root.
    package var path: String
    /// Whether `path` is a Go pattern.
    ///
    /// A pattern without matches selects nothing and is not an error.
    package var allowsWildcard: Bool
    /// Whether a symbolic link in the last component is followed.
    package var followsSymlinks: Bool
    /// `.dockerignore` patterns relative to the selected path; none means everything.
    package var includePatterns: [String]
    package var excludePatterns: [String]
    /// Paths from the tree's root that must exist regardless of the patterns.
    ///
    /// They do not affect the digest.
    package var requiredPaths: [String]

    package init(
        path: String, allowsWildcard: Bool = false, followsSymlinks: Bool = false, includePatterns: [String] = [],
        excludePatterns: [String] = [], requiredPaths: [String] = []
    ) {
        self.path = path
        self.allowsWildcard = allowsWildcard
        self.followsSymlinks = followsSymlinks
        self.includePatterns = includePatterns
        self.excludePatterns = excludePatterns
        self.requiredPaths = requiredPaths
    }

    /// Returns nil if there are no patterns.
    func filter() throws(TreeError) -> CopyFilter? {
        do { return try CopyFilter(includes: includePatterns, excludes: excludePatterns) } catch {
            throw .malformedPattern("\(error)")
        }
    }
}
