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

/// An entry of a directory as a client lists it.
package struct ListedEntry: Sendable, Hashable {
    package enum Kind: Sendable, Hashable {
        case directory
        /// Only PeerBuild's client lists a `digest`, which is that of the content in a layer's manifest.
        case file(size: Int64, digest: Digest?)
        /// A file that the session has made, and that cannot be requested.
        case generated([UInt8])
        /// Another name of the `file` at this earlier index of the list.
        case hardlink(Int)
        case symlink([UInt8])
        case device(isBlock: Bool, major: UInt32, minor: UInt32)
        case fifo
    }

    /// Relative to the directory, and clean.
    package var path: [UInt8]
    package var kind: Kind
    /// Permission bits with setuid, setgid and sticky.
    package var mode: UInt16
    package var uid: UInt32 = 0
    package var gid: UInt32 = 0
    /// Unix nanoseconds.
    package var modified: Int64
    /// The extended attributes that belong to a build context.
    package var attributes: [String: [UInt8]] = [:]

    package init(path: [UInt8], kind: Kind, mode: UInt16, modified: Int64) {
        self.path = path
        self.kind = kind
        self.mode = mode
        self.modified = modified
    }
}

/// Receives a client's directory: first its list, and then the content of the files that it asks for.
///
/// A session calls it from one task at a time.
package protocol DirectorySink: Sendable {
    /// Takes the complete list, in which directories precede their entries.
    func receive(_ entries: [ListedEntry]) async throws
    /// Returns the indices of more files to request, once all earlier ones have arrived; none ends the transfer.
    func nextRequests() async throws -> [Int]
    /// Takes the next bytes of a requested file; empty `bytes` end it, whatever size was listed.
    func receive(_ bytes: UnsafeRawBufferPointer, of index: Int) throws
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

/// Sends a directory from a node other than the coordinator, with several packets per write; see `relayDirectory`.
package protocol TreeSender: Sendable {
    func send(
        _ directory: SentDirectory, to client: any ByteDuplex, progress: @escaping @Sendable (_ bytes: Int64) -> Void
    ) async throws
}
