/// Which of the client's directories is wanted, and which part of it.
package struct DirectoryRequest: Sendable, Hashable {
    /// Name of the local source, such as `context`.
    package var name: String
    /// Moby patterns; empty is everything.
    package var includePatterns: [String]
    /// Moby patterns with `!` negation, such as the lines of a `.dockerignore`.
    package var excludePatterns: [String]
    /// Paths whose symbolic links' targets are sent too; also an include list.
    package var followPaths: [String]
    /// Patterns of what is wanted whole, when the rest is only listed, in the file `.fsutil-metadata`; nil: everything.
    package var wholePatterns: [String]?
    /// How a file that is already here is compared.
    package var comparison: Comparison

    /// How an entry is recognised as unchanged.
    package enum Comparison: Sendable, Hashable {
        /// By type, mode, owner, size, mtime, device and link name.
        case metadata
        /// Never: everything is sent.
        case none
    }

    package init(
        name: String, includePatterns: [String] = [], excludePatterns: [String] = [], followPaths: [String] = [],
        comparison: Comparison = .metadata
    ) {
        self.name = name
        self.includePatterns = includePatterns
        self.excludePatterns = excludePatterns
        self.followPaths = followPaths
        self.comparison = comparison
    }
}
