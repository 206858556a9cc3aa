internal import Archive
internal import ArchiveFixtures
internal import ClusterModel
internal import Snapshots
internal import Transfer

/// Targets for transfer messages and layer archives.
extension FuzzTargets {
    /// Chunks of which the puller has an old version.
    private struct Outlined {
        let lengths: [Int]
        let known: KnownPieces
        /// The holder's replies: the outline, and the pieces that the old version lacks.
        let answers: [[UInt8]]

        init() throws {
            let chunks = [FuzzTargets.noise(3_000, seed: 1), FuzzTargets.noise(800, seed: 2)]
            var known = KnownPieces()
            let old = Array(chunks[0][..<1_200]) + FuzzTargets.noise(300, seed: 3) + Array(chunks[0][1_600...])
            old.withUnsafeBytes { known.add($0) }
            let pieces = chunks.flatMap { chunk in chunk.withUnsafeBytes { ChunkOutline.pieces(of: $0) } }
            lengths = chunks.map(\.count)
            self.known = known
            let wanted = Set(try ChunkMerge(pieces, chunkLengths: lengths, known: known).wanted.joined())
            var rest = chunks.flatMap { $0 }[...]
            var new: [UInt8] = []
            for (index, piece) in pieces.enumerated() {
                if wanted.contains(index) { new += rest.prefix(piece.length) }
                rest = rest.dropFirst(piece.length)
            }
            let messages: [TransferMessage] = [.outline(request: 1, pieces), .part(new[...])]
            answers = messages.map { $0.encoded() }
        }
    }

    private static func noise(_ count: Int, seed: UInt64) -> [UInt8] {
        var random = SplitMix64(seed: seed)
        return (0..<count).map { _ in UInt8(truncatingIfNeeded: random.next()) }
    }

    /// Assembles and decompresses one holder's packs; each must have the requested size.
    static func packs() throws -> FuzzTarget {
        let text = [UInt8](repeating: 65, count: 600)
        let frame = try SnapshotDecoding.frame(of: text)
        let sizes = [0: 4, 1: text.count]
        let plain =
            pack(0, .plain, of: 4, [1, 2, 3, 4], first: 1) + pack(0, .plain, of: 4, [1, 2, 3, 4], first: 4)
        let packed = pack(1, .zstd, of: text.count, frame, first: frame.count / 2)
        let corpus: [[[UInt8]]] = [plain, packed + plain, packed]
        return FuzzTarget(name: "packs", corpus: corpus.map { MessageSequence.joined($0) }) { bytes in
            var assembler = PackAssembler()
            var isAnyWhole = false
            for bytes in MessageSequence.split(bytes) {
                do {
                    let message = try TransferMessage(decoding: bytes)
                    guard let pack = try assembler.receive(message, expected: { sizes[$0] }) else { continue }
                    isAnyWhole = true
                    let plain = try SnapshotDecoding.plainBytes(of: pack)
                    guard plain.count == sizes[pack.request] else {
                        return .failed("pack \(pack.request) has \(plain.count) bytes")
                    }
                } catch {
                    return .refused
                }
            }
            return isAnyWhole ? .decoded : .refused
        }
    }

    private static func pack(
        _ request: Int, _ coding: TransferMessage.Coding, of plainBytes: Int, _ bytes: [UInt8], first: Int
    ) -> [[UInt8]] {
        var messages: [TransferMessage] = [
            .pack(
                .init(
                    request: request, coding: coding, plainBytes: plainBytes, encodedBytes: bytes.count,
                    bytes: bytes[..<first]))
        ]
        if first < bytes.count { messages.append(.part(bytes[first...])) }
        return messages.map { $0.encoded() }
    }

    /// Merges chunks from an outline, old pieces and new pieces.
    ///
    /// No chunk may be too long, nor too short once all pieces have arrived.
    static func outlineMerge() throws -> FuzzTarget {
        let outlined = try Outlined()
        let lengths = outlined.lengths
        return FuzzTarget(name: "outline merge", corpus: [MessageSequence.joined(outlined.answers)]) { bytes in
            let messages = MessageSequence.split(bytes).compactMap { try? TransferMessage(decoding: $0) }
            guard messages.count >= 2, case .outline(_, let pieces) = messages[0], case .part(let new) = messages[1],
                let merge = try? ChunkMerge(pieces, chunkLengths: lengths, known: outlined.known)
            else { return .refused }
            let merged = merge.chunks(with: new).map(\.count)
            guard merged.count == lengths.count, zip(merged, lengths).allSatisfy({ $0 <= $1 }) else {
                return .failed("chunks of \(merged) bytes instead of \(lengths)")
            }
            guard new.count < merge.wantedBytes || merged == lengths else {
                return .failed("all pieces have come and the chunks have \(merged) bytes instead of \(lengths)")
            }
            return .decoded
        }
    }

    /// Decompresses and unpacks layer archives; the resulting manifest must survive a round trip.
    static func archives() -> FuzzTarget {
        FuzzTarget(name: "layer archive", corpus: ArchiveSamples.all()) { bytes in
            var repaired = bytes
            ArchiveSamples.repairChecksums(&repaired)
            guard let layer = try? SnapshotDecoding.layer(ofArchive: repaired) else { return .refused }
            guard let again = try? LayerManifest(decoding: layer.encoded()) else {
                return .failed("the layer's own encoding is refused")
            }
            return again == layer ? .decoded : .failed("encoded and decoded the layer is another one")
        }
    }
}
