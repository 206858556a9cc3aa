/// Finds gRPC's messages in a stream of bytes: each has a flag, its length in four bytes, and its content.
struct MessageReader {
    enum Fault: Error, Hashable {
        /// The flag says so, though the call's headers name no compression.
        case compressed
        /// A flag that gRPC does not know.
        case unknownFlag(UInt8)
        case tooLarge(bytes: Int, max: Int)
    }

    static let prefixBytes = 5
    /// Memory taken ahead for a message that has only been announced.
    private static let reservedBytesMax = 256 << 10

    private let bytesMax: Int
    private let encoding: MessageEncoding
    private var prefix: UInt64 = 0
    private var prefixCount = 0
    private var message: [UInt8] = []
    private var length = 0

    init(bytesMax: Int, encoding: MessageEncoding = .identity) {
        self.bytesMax = bytesMax
        self.encoding = encoding
    }

    /// Whether the bytes so far end within a message.
    var isWithinMessage: Bool { prefixCount > 0 }

    /// Takes the next bytes and gives each message that they complete, compressed as it came.
    mutating func take(
        _ bytes: UnsafeRawBufferPointer, _ found: (_ message: [UInt8], _ encoding: MessageEncoding) -> Void
    ) throws(Fault) {
        var rest = bytes[...]
        while true {
            while prefixCount < Self.prefixBytes {
                guard let byte = rest.popFirst() else { return }
                prefix = prefix << 8 | UInt64(byte)
                prefixCount += 1
                if prefixCount == Self.prefixBytes { try begin() }
            }
            let piece = rest.prefix(length - message.count)
            message.append(contentsOf: UnsafeRawBufferPointer(rebasing: piece))
            rest = rest.dropFirst(piece.count)
            guard message.count == length else { return }
            found(message, prefix >> 32 == 0 ? .identity : encoding)
            message = []
            (prefix, prefixCount, length) = (0, 0, 0)
        }
    }

    private mutating func begin() throws(Fault) {
        let flag = UInt8(truncatingIfNeeded: prefix >> 32)
        guard flag <= 1 else { throw .unknownFlag(flag) }
        guard flag == 0 || encoding != .identity else { throw .compressed }
        length = Int(UInt32(truncatingIfNeeded: prefix))
        guard length <= bytesMax else { throw .tooLarge(bytes: length, max: bytesMax) }
        message.reserveCapacity(min(length, Self.reservedBytesMax))
    }

    /// What stands before a message of `count` bytes.
    static func prefix(count: Int) -> [UInt8] {
        [
            0, UInt8(truncatingIfNeeded: count >> 24), UInt8(truncatingIfNeeded: count >> 16),
            UInt8(truncatingIfNeeded: count >> 8), UInt8(truncatingIfNeeded: count),
        ]
    }
}
