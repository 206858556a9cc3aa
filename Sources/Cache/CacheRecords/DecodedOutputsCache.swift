internal import CacheMap
internal import ClusterModel
internal import FoundationEssentials
internal import OCI
internal import Synchronization

/// The outputs of the records that were read last: a record names all layers below its own, and decoding them takes ten
/// times as long as finding the row.
///
/// An entry counts only for the very text that it was made of, so no change of the store has to tell it.
final class DecodedOutputsCache: Sendable {
    /// Of all texts, whose values take about twice as much; with more, all are forgotten.
    static let bytesMax = 256 << 10

    private let state = Mutex<(entries: [CacheKey: (text: String, outputs: [LayerChain?])], bytes: Int)>(([:], 0))

    /// A space and 16 hex digits.
    private static let checksumBytes = 17

    private struct ChecksumMismatch: Error, CustomStringConvertible {
        var description: String { "its checksum does not match" }
    }

    /// The stored form of outputs: their JSON and its checksum, as SQLite does not notice a changed byte in a row.
    static func text(ofJSON json: Data) -> String {
        String(decoding: json, as: UTF8.self) + " " + Digest.of(json).hex.prefix(checksumBytes - 1)
    }

    /// - Throws: an error when `text` is damaged, or is not the stored form of outputs.
    func outputs(of key: CacheKey, from text: String) throws -> [LayerChain?] {
        if let known = state.withLock({ $0.entries[key] }), known.text == text { return known.outputs }
        let json = Data(Data(text.utf8).dropLast(Self.checksumBytes))
        guard Self.text(ofJSON: json) == text else { throw ChecksumMismatch() }
        let outputs = try JSONDecoder().decode([LayerChain?].self, from: json)
        let bytes = text.utf8.count
        guard bytes <= Self.bytesMax else { return outputs }
        state.withLock { state in
            if state.bytes + bytes > Self.bytesMax { state = ([:], 0) }
            state.entries[key] = (text, outputs)
            state.bytes += bytes
        }
        return outputs
    }
}
