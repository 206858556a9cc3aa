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
    package var contentPatterns: [String]?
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

/// What a sync of a directory changed.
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

/// A whole result that is sent to a client's directory.
package struct SentDirectory: Sendable, Hashable {
    package var path: String
    /// Nanoseconds since 1970 that entries get as their time, by the first component of their path.
    ///
    /// That of the empty name is for all others; without either they keep theirs.
    package var times: [String: Int64]

    package init(path: String, times: [String: Int64] = [:]) {
        self.path = path
        self.times = times
    }
}

/// Sends trees in the protocol of `relayDirectory`, one packet a piece: from a node that is not the client's own.
package protocol TreeSender: Sendable {
    func send(
        _ directory: SentDirectory, to client: any ByteDuplex, progress: @escaping @Sendable (_ bytes: Int64) -> Void
    ) async throws
}
