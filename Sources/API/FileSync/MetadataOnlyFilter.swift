internal import Glibc
internal import PathPatterns
internal import Protos
internal import SwiftProtobuf

/// Splits a sender's list into entries to receive in full and entries to record as metadata only.
///
/// The metadata covers the whole list, in the format that BuildKit's clients read: one protobuf message per entry, each
/// preceded by its length as a 32-bit little-endian integer.
struct MetadataOnlyFilter {
    /// The metadata file in the root.
    ///
    /// A sender's file of the same name is ignored.
    static let fileName = ".fsutil-metadata"
    /// Limits the metadata, which stays in memory until the end, to about two million entries.
    private static let metadataBytesMax = 256 << 20

    private let wanted: PatternMatcher
    /// The ancestors of the last entry that have not been created.
    private var parents: [Fsutil_Types_Stat] = []
    /// The selected regular files, which hard links may refer to.
    private var files: Set<[UInt8]> = []
    private(set) var metadata: [UInt8] = []
    /// The latest modification time of any entry, in Unix nanoseconds.
    private(set) var newest: Int64 = 0

    /// Selects the entries that match the patterns, and their ancestors.
    init(wanting patterns: [String]) throws(PatternError) { wanted = try PatternMatcher(patterns) }

    /// Records the next entry.
    ///
    /// - Returns: The entries to create: none, or the missing ancestors followed by the entry.
    mutating func take(_ entry: Fsutil_Types_Stat) throws -> [Fsutil_Types_Stat] {
        try SyncPath.validate(entry.path)
        guard entry.path != Self.fileName else { return [] }
        try record(entry)
        let parent = SyncPath.split(entry.path).parent
        while let last = parents.last, !last.path.utf8.elementsEqual(parent.utf8) { parents.removeLast() }
        let type = GoFileMode.toStat(entry.mode) & S_IFMT
        guard wanted.matches(entry.path) else {
            if type == S_IFDIR { parents.append(entry) }
            return []
        }
        var entry = entry
        if type == S_IFREG {
            // A hard link to an unselected file receives the content itself.
            if !files.contains(Array(entry.linkname.utf8)) { entry.linkname = "" }
            files.insert(Array(entry.path.utf8))
        }
        defer { parents = [] }
        return parents + [entry]
    }

    private mutating func record(_ entry: Fsutil_Types_Stat) throws {
        var options = BinaryEncodingOptions()
        options.useDeterministicOrdering = true
        let bytes: [UInt8] = try entry.serializedBytes(options: options)
        guard metadata.count + bytes.count < Self.metadataBytesMax else {
            throw FileSyncError.protocolViolation("the list of files has more than \(Self.metadataBytesMax) bytes")
        }
        withUnsafeBytes(of: UInt32(bytes.count).littleEndian) { metadata.append(contentsOf: $0) }
        metadata += bytes
        newest = max(newest, entry.modTime)
    }
}
