package import OCI

/// One build as the history keeps it.
///
/// The cluster's nodes exchange it as it is; only the client API reads `document`.
package struct HistoryEntry: Sendable, Hashable {
    /// Longest reference in bytes; clients take 25 characters.
    package static let referenceBytesMax = 256

    /// Whether a client's name for a build can be that of a record: short, and without control characters.
    package static func isReference(_ text: String) -> Bool {
        text.utf8.count <= referenceBytesMax && !text.utf8.contains { $0 < 0x20 || $0 == 0x7F }
    }

    /// Longest document in bytes: it has to fit into one message between nodes.
    package static let documentBytesMax = 512 << 10
    /// Blobs that one build refers to at most: documents of images with hundreds of platforms.
    package static let blobsMax = 1_024

    /// What the build's client called it.
    package var reference: String
    /// When the build began, or when its record was deleted, in nanoseconds since 1970.
    package var created: Int64
    /// When it ended; nil while it runs.
    package var completed: Int64?
    /// Nothing is left but the word that there was a record; it keeps copies at other nodes from coming back.
    package var isDeleted = false
    /// Whether it is kept whatever its age.
    package var isPinned = false
    /// Grows with each change after the end of the build.
    package var generation: Int32 = 0
    /// What goes with the record when it goes, unless another one refers to it.
    package var blobs: [HistoryBlob] = []
    /// BuildKit's record of the build.
    package var document: [UInt8]

    package init(reference: String, created: Int64, document: [UInt8] = []) {
        self.reference = reference
        self.created = created
        self.document = document
    }

    /// The entry without document and blobs: all that lists and comparisons need.
    package var outline: HistoryEntry {
        var outline = self
        outline.document = []
        outline.blobs = []
        return outline
    }

    /// Whether it tells of something later than `other` does, which has the same reference.
    package func supersedes(_ other: HistoryEntry) -> Bool {
        if created != other.created { return created > other.created }
        if isDeleted != other.isDeleted { return isDeleted }
        if (completed == nil) != (other.completed == nil) { return completed != nil }
        return generation > other.generation
    }
}

/// Bytes that a record refers to, such as the log of its build.
package struct HistoryBlob: Sendable, Hashable {
    package var digest: Digest
    package var size: Int64

    package init(digest: Digest, size: Int64) {
        self.digest = digest
        self.size = size
    }
}

/// Takes the bytes of one blob of a record; nothing is kept of one that is dropped before `commit`.
package protocol HistoryBlobWriter: Sendable {
    func write(_ bytes: [UInt8]) throws
    func commit() throws -> HistoryBlob
}

/// The builds of the whole cluster, those that run and those that are over, with what they left behind.
package protocol BuildHistory: Sendable {
    /// Notes a build that runs now; blobs that are written from now on stay at least until `finish`.
    func begin(_ entry: HistoryEntry)
    func newBlob() throws -> any HistoryBlobWriter
    /// Keeps the manifests and configurations of an exported image, without its layers.
    func keepImage(_ root: Descriptor) async throws -> [HistoryBlob]
    /// Keeps the record of a build that is over; other nodes get a copy of it later.
    func finish(_ entry: HistoryEntry) async throws
    /// The same, but waits a moment for that copy: the record then outlives this node.
    func finishReplicated(_ entry: HistoryEntry) async throws
    /// Outlines of all builds that the live nodes know, one a reference, the oldest first, with the deleted ones.
    ///
    /// What comes from other nodes may be as old as `age`: listeners that look again and again share one answer.
    func outlines(noOlderThan age: Duration) async -> [HistoryEntry]
    /// The whole entries of these references, as far as a live node has them, with the deleted ones.
    func entries(of references: [String]) async -> [HistoryEntry]
    /// Something happened to this node's entries; words that nobody has heard yet become one.
    func changes() -> AsyncStream<Void>
    /// Sets whether a record is kept whatever its age; false when no node knows it.
    func pin(_ reference: String, _ isPinned: Bool) async throws -> Bool
    /// Deletes a record at all nodes; false when none knows it.
    func delete(_ reference: String) async throws -> Bool
    /// The length of a blob that a record refers to; nil when no node has it.
    func size(of blob: Digest) async throws -> Int64?
    /// At most `count` bytes of a blob, fewer at its end.
    func read(_ blob: Digest, from offset: Int64, count: Int) async throws -> [UInt8]
}

extension BuildHistory {
    /// The size of one `read`, which must fit into a message between nodes.
    package var readBytesMax: Int { 512 << 10 }

    /// Reads a whole blob; nil if no node serves all of it.
    package func contents(of blob: HistoryBlob) async -> [UInt8]? {
        var bytes: [UInt8] = []
        while bytes.count < blob.size {
            guard let piece = try? await read(blob.digest, from: Int64(bytes.count), count: readBytesMax), !piece.isEmpty
            else { return nil }
            bytes += piece
        }
        return bytes
    }
}
