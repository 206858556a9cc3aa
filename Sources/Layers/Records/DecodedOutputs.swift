internal import CacheMap
internal import ClusterModel
internal import FoundationEssentials
internal import Synchronization

/// The outputs of the records that were read last: a record names all layers below its own, and decoding them takes ten
/// times as long as finding the row.
///
/// An entry counts only for the very text that it was made of, so no change of the store has to tell it.
final class DecodedOutputs: Sendable {
    /// Of all texts; with more, all are forgotten. The values take about twice as much.
    static let bytesMax = 256 << 10

    private let state = Mutex<(entries: [CacheKey: (text: String, outputs: [LayerChain?])], bytes: Int)>(([:], 0))

    /// - Throws: `DecodingError` when `text` is not the JSON of outputs.
    func outputs(of key: CacheKey, from text: String) throws -> [LayerChain?] {
        if let known = state.withLock({ $0.entries[key] }), known.text == text { return known.outputs }
        let outputs = try JSONDecoder().decode([LayerChain?].self, from: Data(text.utf8))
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
