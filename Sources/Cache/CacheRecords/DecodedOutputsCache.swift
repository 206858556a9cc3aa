internal import CacheMap
internal import ClusterModel
internal import FoundationEssentials
internal import OCI
internal import Synchronization

/// Caches the decoded outputs of recently read records.
///
/// A record lists all layers below its own, and decoding them takes ten times as long as finding the row. An entry is
/// only used for the exact text that it was decoded from, so writes to the store need not invalidate it.
final class DecodedOutputsCache: Sendable {
    /// The maximum total size of the cached texts.
    ///
    /// Decoded values take about twice as much.
    static let bytesMax = 2 << 20

    private let entries = Mutex(BoundedCache<CacheKey, (text: String, outputs: [LayerChain?])>(capacity: bytesMax))

    /// A space and 16 hex digits.
    private static let checksumBytes = 17

    private struct ChecksumMismatch: Error, CustomStringConvertible {
        var description: String { "its checksum does not match" }
    }

    /// Returns the stored form of outputs: their JSON and a checksum, because SQLite does not detect a changed byte in
    /// a row.
    static func text(ofJSON json: Data) -> String {
        String(decoding: json, as: UTF8.self) + " " + Digest.of(json).hex.prefix(checksumBytes - 1)
    }

    /// - Throws: an error if `text` is corrupt or is not the stored form of outputs.
    func outputs(of key: CacheKey, from text: String) throws -> [LayerChain?] {
        if let known = entries.withLock({ $0[key] }), known.text == text { return known.outputs }
        let json = Data(Data(text.utf8).dropLast(Self.checksumBytes))
        guard Self.text(ofJSON: json) == text else { throw ChecksumMismatch() }
        let outputs = try JSONDecoder().decode([LayerChain?].self, from: json)
        let bytes = text.utf8.count
        if bytes <= Self.bytesMax { entries.withLock { $0.insert((text, outputs), for: key, cost: bytes) } }
        return outputs
    }
}
