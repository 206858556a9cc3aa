internal import Files
internal import OCI
package import Transfer

/// Reads chunks of a committed layer.
///
/// Layer order is fastest, because adjacent chunks share open files and reads.
package struct ChunkReader: ~Copyable {
    private let manifest: LayerManifest
    private let files: FileStore
    private var file: (entry: Int, descriptor: FileDescriptor)?

    package init(_ manifest: LayerManifest, in store: SnapshotStore) {
        self.manifest = manifest
        files = store.files
    }

    /// Fills `buffer` with unverified bytes from a file of the layer.
    ///
    /// - Throws: `SnapshotError` if the file is missing or too short.
    package mutating func read(
        into buffer: UnsafeMutableRawBufferPointer, from location: ChunkTable.Location
    ) throws(SnapshotError) {
        let file = try open(location.entry)
        guard try file.fill(buffer, at: location.offset, manifest.entries[location.entry].displayPath) else {
            throw .corruptLayer(manifest.id, "\(manifest.entries[location.entry].displayPath) is too short")
        }
    }

    /// Fills `buffer` with the concatenated `chunks`, whose total size it must have.
    package mutating func read(
        _ chunks: [ChunkTable.Chunk], into buffer: UnsafeMutableRawBufferPointer
    ) throws(SnapshotError) {
        var runs = Runs(chunks)
        try read(&runs, into: buffer)
    }

    private mutating func read(
        _ runs: inout Runs, into buffer: UnsafeMutableRawBufferPointer
    ) throws(SnapshotError) {
        var filled = 0
        while filled < buffer.count {
            let (location, length) = runs.next(atMost: buffer.count - filled)
            try read(into: UnsafeMutableRawBufferPointer(rebasing: buffer[filled..<filled + length]), from: location)
            filled += length
        }
    }

    /// Reads the concatenated `chunks` into messages with up to `bytesMax` payload bytes, each prefixed with its
    /// `head`.
    package mutating func messages(
        of chunks: [ChunkTable.Chunk], bytesMax: Int, head: (_ number: Int) -> [UInt8]
    ) throws(SnapshotError) -> [[UInt8]] {
        var runs = Runs(chunks)
        var messages: [[UInt8]] = []
        while runs.rest > 0 {
            let head = head(messages.count)
            let size = head.count + min(bytesMax, runs.rest)
            let message = try [UInt8](unsafeUninitializedCapacity: size) { buffer, filled throws(SnapshotError) in
                let raw = UnsafeMutableRawBufferPointer(buffer)
                raw.copyBytes(from: head)
                filled = size
                try read(&runs, into: UnsafeMutableRawBufferPointer(rebasing: raw[head.count..<size]))
            }
            messages.append(message)
        }
        return messages
    }

    /// The file ranges of a list of chunks, with adjacent ranges merged.
    private struct Runs {
        private var runs: [PatchBase.Extent] = []
        private var index = 0
        private var done = 0
        /// The number of remaining bytes.
        private(set) var rest = 0

        init(_ chunks: [ChunkTable.Chunk]) {
            for chunk in chunks {
                rest += chunk.length
                runs.append(merging: PatchBase.Extent(location: chunk.location, length: chunk.length))
            }
        }

        /// Returns the next range; `rest` must be positive.
        mutating func next(atMost maximum: Int) -> (location: ChunkTable.Location, length: Int) {
            let (location, whole) = (runs[index].location, runs[index].length)
            let length = min(maximum, whole - done)
            let start = ChunkTable.Location(entry: location.entry, offset: location.offset + Int64(done))
            done += length
            rest -= length
            if done == whole {
                index += 1
                done = 0
            }
            return (start, length)
        }
    }

    private mutating func open(_ entry: Int) throws(SnapshotError) -> FileDescriptor {
        if let file, file.entry == entry { return file.descriptor }
        let descriptor = try files.open(manifest.entries[entry].kind, at: manifest.entries[entry].path, of: manifest.id)
        file = (entry, descriptor)
        return descriptor
    }
}
