/// A completely received pack.
package struct ReceivedPack: Sendable {
    package let request: Int
    package let coding: TransferMessage.Coding
    /// The total size of the chunks.
    package let plainBytes: Int
    /// The size on the wire.
    package let encodedBytes: Int
    /// The encoded bytes as slices of the received messages, without a copy.
    package let parts: [ArraySlice<UInt8>]

    /// The parts as contiguous bytes, copied unless there is only one.
    package var bytes: ArraySlice<UInt8> { parts.count == 1 ? parts[0] : Self.concatenated(parts)[...] }

    /// Copies part by part; the standard library's `joined()` would copy byte by byte.
    package static func concatenated(_ parts: [ArraySlice<UInt8>]) -> [UInt8] {
        if parts.count == 1 { return Array(parts[0]) }
        var bytes: [UInt8] = []
        bytes.reserveCapacity(parts.reduce(0) { $0 + $1.count })
        for part in parts { bytes.append(contentsOf: part) }
        return bytes
    }
}

/// Assembles the packs that a puller receives from one holder.
package struct PackAssembler: Sendable {
    private var open: TransferMessage.Pack?
    private var parts: [ArraySlice<UInt8>] = []
    private var count = 0

    package init() {}

    /// Handles a `pack` or `part` message, and returns the pack once it is complete.
    ///
    /// `expected` returns the size of a request's chunks, or nil for an unknown request. A returned pack has that size,
    /// and its encoding is no larger. Memory is allocated only for received data, never for announced sizes.
    package mutating func receive(
        _ message: TransferMessage, expected: (_ request: Int) -> Int?
    ) throws(TransferError) -> ReceivedPack? {
        switch (message, open) {
        case (.failure(let reason), _): throw .refused(reason)
        case (.pack(let pack), nil):
            guard let size = expected(pack.request) else {
                throw .unexpectedMessage("an unrequested pack \(pack.request)")
            }
            precondition(
                1...TransferMessage.packBytesMax ~= size, "pack \(pack.request) was asked for with \(size) bytes")
            guard pack.plainBytes == size, pack.encodedBytes <= size, pack.coding == .zstd || pack.encodedBytes == size
            else { throw .malformedMessage("a pack of \(pack.plainBytes) bytes instead of \(size)") }
            parts = [pack.bytes]
            count = pack.bytes.count
            open = pack
        case (.part(let more), .some):
            guard !more.isEmpty else { throw .malformedMessage("an empty part of a pack") }
            parts.append(more)
            count += more.count
        default: throw .unexpectedMessage("a message that is not part of a pack")
        }
        guard let pack = open, count >= pack.encodedBytes else { return nil }
        guard count == pack.encodedBytes else { throw .malformedMessage("a pack longer than announced") }
        defer {
            open = nil
            parts = []
        }
        return ReceivedPack(
            request: pack.request, coding: pack.coding, plainBytes: pack.plainBytes, encodedBytes: pack.encodedBytes,
            parts: parts)
    }
}
