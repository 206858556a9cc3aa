internal import Interfaces

/// Cuts what is written into pieces that fit a message.
struct PieceSink: ByteSink {
    let pieceBytesMax: Int
    let send: @Sendable (ArraySlice<UInt8>) async throws -> Void


    func write(_ bytes: [UInt8]) async throws {
        var rest = bytes[...]
        while !rest.isEmpty {
            try await send(rest.prefix(pieceBytesMax))
            rest = rest.dropFirst(pieceBytesMax)
        }
    }
}
