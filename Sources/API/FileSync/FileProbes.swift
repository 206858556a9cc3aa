internal import Files

/// Compares files of a tree with the content that a client sends for them, and changes nothing.
struct FileProbes {
    /// Files that are asked for and have not ended; a client stops reading requests while nobody reads its answers.
    private static let askedMax = 64

    private let root: DirectoryHandle
    private var waiting: ArraySlice<SpotCheck.Candidate>
    private var asked: [UInt32: OpenFile] = [:]
    /// Whether a file was another one than the file here.
    private(set) var hasFailed = false

    init(_ files: [SpotCheck.Candidate], in root: DirectoryHandle) {
        self.root = root
        waiting = files[...]
    }

    var isComplete: Bool { waiting.isEmpty && asked.isEmpty }

    /// The number of the next file to ask for, if there is room for one.
    mutating func next() throws(FileSyncError) -> UInt32? {
        guard asked.count < Self.askedMax, let file = waiting.popFirst() else { return nil }
        asked[file.id] = try root.openFile(file.path)
        return file.id
    }

    /// Takes a piece of a file's content, the empty one at its end; false when the file is none of these.
    mutating func receive(_ piece: UnsafeRawBufferPointer, for id: UInt32) throws(FileSyncError) -> Bool {
        guard let file = asked[id] else { return false }
        if piece.isEmpty { asked[id] = nil }
        // At the end, one more byte shows whether the file here is longer.
        if try file.read(upTo: max(1, piece.count)) != Array(piece) {
            hasFailed = true
            waiting = []
        }
        return true
    }
}
