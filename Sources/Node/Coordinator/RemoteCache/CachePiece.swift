internal import RemoteCache
internal import OCI
internal import Interfaces
internal import Registry

/// A blob of one cache that goes on to another, which is of use without it, too.
struct CachePiece: Sendable {
    /// Blobs that are written at once.
    private static let writesMax = 4

    /// With its diff id and time (`FoundCache`).
    let descriptor: Descriptor
    let source: @Sendable () async throws -> BlobSource

    private struct Lost: Error {}

    /// Writes the pieces that the place lacks.
    ///
    /// - Returns: those that cannot be read any more.
    static func write(
        _ pieces: [CachePiece], to writer: any CacheWriter, _ progress: @escaping OperationContext.Progress
    ) async throws -> Set<Digest> {
        try await withThrowingTaskGroup(of: Digest?.self) { group in
            var lost: Set<Digest> = []
            for (index, piece) in pieces.enumerated() {
                if index >= writesMax, let digest = try await group.next() ?? nil { lost.insert(digest) }
                group.addTask { try await piece.write(to: writer, progress) ? nil : piece.descriptor.digest }
            }
            for try await case let digest? in group { lost.insert(digest) }
            return lost
        }
    }

    /// Returns false when the piece could not be read.
    private func write(
        to writer: any CacheWriter, _ progress: @escaping OperationContext.Progress
    ) async throws -> Bool {
        let id = "writing layer \(descriptor.digest)"
        progress(.started(id))
        defer { progress(.done(id)) }
        do {
            try await writer.write(descriptor) {
                do { return try await source() } catch { throw Lost() }
            }
            return true
        } catch is Lost {
            try Task.checkCancellation()
            return false
        }
    }
}
