package import OCI

/// A request for a client's directory, or part of it.
package struct DirectoryRequest: Sendable {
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
    /// If set, it decides whether a regular file with unchanged metadata stays.
    package var keeps: ListedFile.Check?
    /// If set, it is asked once for another source of the changed files, before the client sends any.
    package var findCheckout: EarlierCheckout.Search?

    /// The pseudo-method by which a session announces that it lists the digest of each file on request.
    package static let digestsMethod = "/peerbuild.v1.FileSync/ContentDigests"
    /// The header of that request.
    package static let digestsHeader = "peerbuild-content-digests"

    /// The method by which an entry is recognised as unchanged.
    package enum Comparison: Sendable, Hashable {
        /// By type, mode, owner, size, mtime, device, link name and extended attributes.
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

/// A regular file as a client lists it.
package struct ListedFile: Sendable, Hashable {
    package typealias Check = @Sendable (ListedFile) -> Bool

    package let path: String
    package let size: Int64
    /// Unix nanoseconds.
    package let modified: Int64
    /// The digest of its content as in a layer's manifest; only PeerBuild's client lists one.
    package let digest: Digest?

    package init(path: String, size: Int64, modified: Int64, digest: Digest?) {
        self.digest = digest
        self.path = path
        self.size = size
        self.modified = modified
    }
}

/// Directories of the node that may have the content of some of a client's files, at the same paths.
///
/// A file is used only if its content has the digest that the client lists.
package struct EarlierCheckout: Sendable {
    package typealias Search = @Sendable ([ListedFile]) async -> EarlierCheckout?

    /// A directory that is only read.
    package let path: String?
    /// A directory that is tried first, and whose files may be reused with new metadata if nothing else links to them.
    package let recycledPath: String?

    package init(path: String?, recycledPath: String? = nil) {
        self.recycledPath = recycledPath
        self.path = path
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
