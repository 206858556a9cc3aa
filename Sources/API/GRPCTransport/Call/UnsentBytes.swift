internal import DequeModule

/// Messages that wait to be sent, as one run of bytes.
struct UnsentBytes {
    /// Up to this size a message is copied behind its prefix, which saves a piece.
    private static let joinedBytesMax = 16 << 10

    private var pieces: Deque<[UInt8]> = []
    private var sentOfFirst = 0
    private(set) var count = 0

    mutating func append(message: [UInt8]) {
        var piece = MessageReader.prefix(count: message.count)
        count += piece.count + message.count
        if message.count <= Self.joinedBytesMax {
            piece.reserveCapacity(piece.count + message.count)
            piece.append(contentsOf: message)
            pieces.append(piece)
        } else {
            pieces.append(piece)
            pieces.append(message)
        }
    }

    /// Moves as much as fits into `room` and says how much that was.
    mutating func move(into room: UnsafeMutableRawBufferPointer) -> Int {
        var filled = 0
        while filled < room.count, let piece = pieces.first {
            let part = min(piece.count - sentOfFirst, room.count - filled)
            piece.withUnsafeBytes { bytes in
                UnsafeMutableRawBufferPointer(rebasing: room[filled..<filled + part])
                    .copyMemory(from: UnsafeRawBufferPointer(rebasing: bytes[sentOfFirst..<sentOfFirst + part]))
            }
            filled += part
            sentOfFirst += part
            if sentOfFirst == piece.count {
                pieces.removeFirst()
                sentOfFirst = 0
            }
        }
        count -= filled
        return filled
    }

    mutating func removeAll() { self = UnsentBytes() }
}
