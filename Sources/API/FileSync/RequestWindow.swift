/// Decides when a receiver asks for the files that it wants, so that its requests never have to wait for room.
///
/// fsutil's sender stops reading requests while nobody reads its answers. A receiver that waited to send one more request
/// would therefore wait for ever, and a list can run ahead of large files by any number of small ones.
struct RequestWindow {
    /// Files that are asked for and have not ended.
    ///
    /// A request has at most 13 bytes, so all fit into HTTP/2's first window of 64 KiB. With a round trip of 100 ms they
    /// allow 20,000 files a second.
    static let askedMax = 4_096

    private var wanted: ArraySlice<UInt32> = []
    private var asked: Set<UInt32> = []
    /// A full window opens again when it is half empty, so that requests travel together.
    private var isFull = false

    mutating func want(_ id: UInt32) { wanted.append(id) }

    /// The number of the next file to ask for, if there is room for one.
    mutating func next() -> UInt32? {
        guard !isFull, let id = wanted.popFirst() else { return nil }
        asked.insert(id)
        isFull = asked.count >= Self.askedMax
        return id
    }

    func isAsked(_ id: UInt32) -> Bool { asked.contains(id) }

    mutating func noteEnd(of id: UInt32) {
        asked.remove(id)
        if asked.count <= Self.askedMax / 2 { isFull = false }
    }
}
