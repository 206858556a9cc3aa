/// Validates a puller's requests on the holder's side.
package struct ServedChunks: Sendable {
    package let manifest: LayerManifest
    package let table: ChunkTable

    package init(_ manifest: LayerManifest) {
        self.manifest = manifest
        table = ChunkTable(manifest)
    }

    /// Returns the chunks of a want list, in order.
    ///
    /// - Throws: `TransferError` if the list is unordered, out of range or larger than a pack.
    package func wanted(_ ranges: [Range<Int>]) throws(TransferError) -> [ChunkTable.Chunk] {
        var chunks: [ChunkTable.Chunk] = []
        var bytes = 0
        var position = 0
        for range in ranges {
            guard !range.isEmpty, range.lowerBound >= position, range.upperBound <= table.chunks.count else {
                throw .malformedMessage("a want list with chunks \(range) of \(table.chunks.count)")
            }
            position = range.upperBound
            for chunk in table.chunks[range] {
                bytes += chunk.length
                guard bytes <= TransferMessage.packBytesMax else {
                    throw .malformedMessage("a want list of more than \(TransferMessage.packBytesMax) bytes")
                }
                chunks.append(chunk)
            }
        }
        guard !chunks.isEmpty else { throw .malformedMessage("an empty want list") }
        return chunks
    }

    /// Returns the chunks of an outline request.
    ///
    /// - Throws: `TransferError` as for `wanted`, and for a chunk that is too small to have an outline.
    package func outlined(_ ranges: [Range<Int>]) throws(TransferError) -> [ChunkTable.Chunk] {
        let chunks = try wanted(ranges)
        guard chunks.allSatisfy({ $0.length >= ChunkOutline.chunkBytesMin }) else {
            throw .malformedMessage("an outline of a chunk below \(ChunkOutline.chunkBytesMin) bytes was requested")
        }
        return chunks
    }

    /// Converts ranges of pieces to byte ranges, given the `lengths` of all pieces.
    package static func extents(
        of ranges: [Range<Int>], lengths: [Int]
    ) throws(TransferError) -> [Range<Int>] {
        precondition(lengths.allSatisfy { $0 > 0 }, "a piece has no bytes: \(lengths)")
        var extents: [Range<Int>] = []
        var (next, start) = (0, 0)
        for range in ranges {
            guard !range.isEmpty, range.lowerBound >= next, range.upperBound <= lengths.count else {
                throw .malformedMessage("a want list with pieces \(range) of \(lengths.count)")
            }
            start += lengths[next..<range.lowerBound].reduce(0, +)
            let end = start + lengths[range].reduce(0, +)
            extents.append(start..<end)
            next = range.upperBound
            start = end
        }
        guard !extents.isEmpty else { throw .malformedMessage("an empty want list") }
        return extents
    }
}
