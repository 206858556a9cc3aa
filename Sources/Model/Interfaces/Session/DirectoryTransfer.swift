/// A request for a client's directory, or part of it.
package struct DirectoryRequest: Sendable, Hashable {
    /// Name of the local source, such as `context`.
    package var name: String
    /// Moby patterns; empty is everything.
    package var includePatterns: [String]
    /// Moby patterns with `!` negation, such as the lines of a `.dockerignore`.
    package var excludePatterns: [String]
    /// Paths whose symbolic links' targets are sent too; also an include list.
    package var followPaths: [String]
    /// If set, only matching entries are transferred; the others are only listed, in the file `.fsutil-metadata`.
    package var contentPatterns: [String]?
    package var comparison: Comparison

    /// The method by which an entry is recognised as unchanged.
    package enum Comparison: Sendable, Hashable {
        /// By type, mode, owner, size, mtime, device and link name.
        case metadata
        /// No comparison: everything is sent.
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

/// The changes that a directory sync made.
package struct DirectoryChanges: Sendable, Hashable {
    /// Entries created, replaced or removed.
    package var entries: Int
    /// Bytes of file content received.
    package var bytes: Int64

    package init(entries: Int, bytes: Int64) {
        self.entries = entries
        self.bytes = bytes
    }
}

/// A result that is exported to a client's directory.
package struct SentDirectory: Sendable, Hashable {
    package var path: String
    /// Modification times for entries, in nanoseconds since 1970, by the first component of their path.
    ///
    /// The empty key applies to all other entries. An entry without a match keeps its time.
    package var times: [String: Int64]

    package init(path: String, times: [String: Int64] = [:]) {
        self.path = path
        self.times = times
    }
}

/// Sends a directory from a node other than the coordinator, one packet per write; see `relayDirectory`.
package protocol TreeSender: Sendable {
    func send(
        _ directory: SentDirectory, to client: any ByteDuplex, progress: @escaping @Sendable (_ bytes: Int64) -> Void
    ) async throws
}
