package import ClusterModel
package import OCI

/// One build in the history.
///
/// Nodes exchange entries unchanged; only the client API reads `document`.
package struct HistoryEntry: Sendable, Hashable {
    /// The longest reference in bytes; stock clients use 25 characters.
    package static let referenceBytesMax = 256

    /// Whether a build reference is valid for a record: short, and without control characters.
    package static func isReference(_ text: String) -> Bool {
        text.utf8.count <= referenceBytesMax && !text.utf8.contains { $0 < 0x20 || $0 == 0x7F }
    }

    /// The largest document in bytes, which must fit into one message between nodes.
    package static let documentBytesMax = 512 << 10
    /// The most blobs per build; enough for the documents of an image with hundreds of platforms.
    package static let blobsMax = 1_024

    /// The reference that the client chose.
    package var reference: String
    /// The cache scope of the build, which decides who may see it.
    package var scope = CacheScope.root
    /// The start of the build, or the time of the record's deletion, in nanoseconds since 1970.
    package var created: Int64
    /// The end of the build; nil while it runs.
    package var completed: Int64?
    /// Whether it is a tombstone, which keeps replicas on other nodes from restoring the record.
    package var isDeleted = false
    /// Whether it is kept regardless of its age.
    package var isPinned = false
    /// Increases with each change after the end of the build.
    package var generation: Int32 = 0
    /// The blobs that are deleted with the record, unless another record refers to them.
    package var blobs: [HistoryBlob] = []
    /// BuildKit's record of the build.
    package var document: [UInt8]

    package init(reference: String, created: Int64, document: [UInt8] = []) {
        self.reference = reference
        self.created = created
        self.document = document
    }

    package var isRunning: Bool { completed == nil && !isDeleted }

    /// The entry without document and blobs, which is enough for lists and comparisons.
    package var outline: HistoryEntry {
        var outline = self
        outline.document = []
        outline.blobs = []
        return outline
    }

    /// Whether it is newer than `other`, which has the same reference.
    ///
    /// A reference stays with the scope that used it first. Only the root scope, whose clients see all builds, can take
    /// it over.
    package func supersedes(_ other: HistoryEntry) -> Bool {
        if scope != other.scope {
            return scope.isRoot || !other.scope.isRoot && (created, scope) < (other.created, other.scope)
        }
        if created != other.created { return created > other.created }
        if isDeleted != other.isDeleted { return isDeleted }
        if (completed == nil) != (other.completed == nil) { return completed != nil }
        return generation > other.generation
    }
}

/// A blob that a record refers to, such as the build's log.
package struct HistoryBlob: Sendable, Hashable {
    package var digest: Digest
    package var size: Int64

    package init(digest: Digest, size: Int64) {
        self.digest = digest
        self.size = size
    }
}

/// Writes one blob of a record.
///
/// A writer that is dropped before `commit` leaves nothing behind.
package protocol HistoryBlobWriter: Sendable {
    func write(_ bytes: [UInt8]) throws
    func commit() throws -> HistoryBlob
}

/// The build history of the whole cluster: running and finished builds, with their blobs.
package protocol BuildHistory: BuildRecords, BuildSummaries {
    /// Adds a running build.
    ///
    /// Blobs written from now on are kept at least until `finish`.
    func begin(_ entry: HistoryEntry)
    /// Reserves a reference for a build in a cache scope for 90 s, at a few nodes, or at all if one of those is silent.
    ///
    /// - Returns: the scope that has used or reserved the reference first; nil if it is new.
    func reserve(_ reference: String, for scope: CacheScope) async -> CacheScope?
    func newBlob() throws -> any HistoryBlobWriter
    /// Stores the manifests and configs of an exported image, without its layers; `holders` are asked first.
    func keepImage(_ root: Descriptor, holders: [PeerID]) async throws -> [HistoryBlob]
    /// Stores the record of a finished build; it is replicated in the background.
    func finish(_ entry: HistoryEntry) async throws
    /// Like `finish`, but waits briefly for a replica, so that the record outlives this node.
    func finishReplicated(_ entry: HistoryEntry) async throws
    /// Deletes a record of a scope or its descendants on all nodes; false if no node has it.
    func delete(_ reference: String, in scope: CacheScope) async throws -> Bool
    /// Pins or unpins a record; false if no node has it.
    func pin(_ reference: String, _ isPinned: Bool) async throws -> Bool
}

/// Read access to the build history.
package protocol BuildRecords: Sendable {
    /// Returns one outline per reference that a live node knows, oldest first, including tombstones.
    ///
    /// Outlines from other nodes may be as old as `age`, so that polling listeners share one query.
    func outlines(noOlderThan age: Duration) async -> [HistoryEntry]
    /// Returns the complete entries of these references that a live node has, including tombstones.
    func entries(of references: [String]) async -> [HistoryEntry]
    /// Signals changes of this node's entries; unread signals are coalesced.
    func changes() -> AsyncStream<Void>
    /// Returns the size of a record's blob; nil if no node has it.
    func size(of blob: Digest) async throws -> Int64?
    /// Reads at most `count` bytes of a blob.
    func read(_ blob: Digest, from offset: Int64, count: Int) async throws -> [UInt8]
}

extension BuildRecords {
    /// The size of one `read`, which must fit into a message between nodes.
    package var readBytesMax: Int { 512 << 10 }

    /// Reads a whole blob; nil if no node serves all of it.
    package func contents(of blob: HistoryBlob) async -> [UInt8]? {
        var bytes: [UInt8] = []
        while bytes.count < blob.size {
            guard let piece = try? await read(blob.digest, from: Int64(bytes.count), count: readBytesMax),
                !piece.isEmpty
            else { return nil }
            bytes += piece
        }
        return bytes
    }
}
