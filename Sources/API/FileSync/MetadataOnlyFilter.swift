internal import Protos
internal import Glibc
internal import PathPatterns
internal import SwiftProtobuf

/// Parts a sender's list into entries that are wanted whole and others that are only noted.
///
/// The notes say all that the list said, as BuildKit's clients read them: each entry as a protobuf message behind its
/// length, which is four bytes, the lowest first.
struct MetadataOnlyFilter {
    /// Where the notes are, in the root; a sender's own file of that name counts for nothing.
    static let fileName = ".fsutil-metadata"
    /// Bytes of notes, which are in memory until the end: some two million entries.
    private static let metadataBytesMax = 256 << 20

    private let wanted: PatternMatcher
    /// The directories that lead to the last entry and were only noted.
    private var parents: [Fsutil_Types_Stat] = []
    /// Regular files that are wanted: what a hard link may lead to.
    private var files: Set<String> = []
    private(set) var metadata: [UInt8] = []
    /// When the newest entry was changed, in nanoseconds since 1970.
    private(set) var newest: Int64 = 0

    /// Wants what the patterns match, with the directories that lead there.
    init(wanting patterns: [String]) throws(PatternError) { wanted = try PatternMatcher(patterns) }

    /// Takes the next entry.
    ///
    /// - Returns: what is to be made because of it: nothing, or the entry, last, behind directories that lead to it.
    mutating func take(_ entry: Fsutil_Types_Stat) throws -> [Fsutil_Types_Stat] {
        try SyncPath.validate(entry.path)
        guard entry.path != Self.fileName else { return [] }
        try record(entry)
        let parent = SyncPath.split(entry.path).parent
        while let last = parents.last, last.path != parent { parents.removeLast() }
        let type = GoFileMode.toStat(entry.mode) & S_IFMT
        guard wanted.matches(entry.path) else {
            if type == S_IFDIR { parents.append(entry) }
            return []
        }
        var entry = entry
        if type == S_IFREG {
            // Another name of a file that is only noted: its content comes under this one.
            if !files.contains(entry.linkname) { entry.linkname = "" }
            files.insert(entry.path)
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
