internal import Files

/// Chooses the files that look unchanged and are compared with the client's all the same.
///
/// A client's key for a directory is little more than its last name, and `buildctl` gives none, so the tree that is here may
/// come from another directory. Files that a script wrote in one go agree in size and time. A file that differs gives such a
/// directory away.
struct ContentSampler {
    /// A file that agrees with the client's in all metadata.
    struct Candidate: Hashable {
        /// Its number in the client's list.
        let id: UInt32
        let path: String
        let size: Int64
        /// Unix nanoseconds.
        let modified: Int64
    }

    /// Files of one sample, and bytes of one and of all: a few milliseconds' worth.
    static let filesMax = 64
    private static let fileBytesMax: Int64 = 16 << 10
    private static let bytesMax: Int64 = 256 << 10
    /// Without a key the sample has so many times the bytes.
    private static let keylessFactor: Int64 = 16

    /// Whether nothing but the metadata says that the tree here is the client's.
    let isKeyless: Bool
    private var candidates: [Candidate] = []
    private var changed = 0

    init(isKeyless: Bool) { self.isKeyless = isKeyless }

    mutating func recordUnchanged(_ file: Candidate) { if file.size > 0 { candidates.append(file) } }
    mutating func recordChanged() { changed += 1 }

    /// The files to compare, once the list is complete.
    ///
    /// The sample has the newest small files: two copies of one project differ in the files that were written last. Without
    /// a key, a time of whole seconds proves nothing, since archives and reproducible checkouts give it to many files; and
    /// if most files differ, the others agree by chance.
    var chosen: [Candidate] {
        if isKeyless, changed >= candidates.count { return candidates }
        let factor = isKeyless ? Self.keylessFactor : 1
        let isUnproven = { (file: Candidate) in isKeyless && file.modified % 1_000_000_000 == 0 }
        var room = Self.bytesMax * factor
        var sample: [Candidate] = []
        let small = candidates.filter { $0.size <= Self.fileBytesMax * factor && !isUnproven($0) }
        for file in small.sorted(by: { $0.modified > $1.modified }) where file.size <= room {
            guard sample.count < Self.filesMax else { break }
            room -= file.size
            sample.append(file)
        }
        return sample + candidates.filter(isUnproven)
    }
}

/// Compares files of a tree with the content that a client sends for them, and changes nothing.
struct SampleVerifier {
    /// Files that are asked for and have not ended; a client stops reading requests while nobody reads its answers.
    private static let requestedMax = 64

    private let root: DirectoryHandle
    private var waiting: ArraySlice<ContentSampler.Candidate>
    private var requested: [UInt32: OpenFile] = [:]
    /// Whether a file was another one than the file here.
    private(set) var hasFailed = false

    init(_ files: [ContentSampler.Candidate], in root: DirectoryHandle) {
        self.root = root
        waiting = files[...]
    }

    var isComplete: Bool { waiting.isEmpty && requested.isEmpty }

    /// The number of the next file to ask for, if there is room for one.
    mutating func next() throws(FileSyncError) -> UInt32? {
        guard requested.count < Self.requestedMax, let file = waiting.popFirst() else { return nil }
        requested[file.id] = try root.openFile(file.path)
        return file.id
    }

    /// Takes a piece of a file's content, the empty one at its end; false when the file is none of these.
    mutating func receive(_ piece: UnsafeRawBufferPointer, for id: UInt32) throws(FileSyncError) -> Bool {
        guard let file = requested[id] else { return false }
        if piece.isEmpty { requested[id] = nil }
        // At the end, one more byte shows whether the file here is longer.
        if try file.read(upTo: max(1, piece.count)) != Array(piece) {
            hasFailed = true
            waiting = []
        }
        return true
    }
}
