package import Files
internal import Glibc
package import OCI
internal import Synchronization

/// An open blob, for random access and sequential reads.
package final class BlobReader: Sendable {
    private static let pieceBytes = 1 << 20

    package let digest: Digest
    package let size: Int64
    let path: String
    package let file: FileDescriptor
    private let position = Mutex<Int64>(0)

    init(path: String, digest: Digest) throws(ContentStoreError) {
        do throws(SystemError) { file = try FileDescriptor.open(path, O_RDONLY) } catch {
            throw error.code == ENOENT ? .notFound(digest) : ContentStoreError(error)
        }
        guard let status = file.status else { throw .last("fstat", path) }
        self.path = path
        size = Int64(status.st_size)
        self.digest = digest
    }

    /// Reads into `buffer` from `offset`; returns the byte count, which is 0 at the end.
    package func read(into buffer: UnsafeMutableRawBufferPointer, at offset: Int64) throws(ContentStoreError) -> Int {
        try ContentStoreError.converting(file.read(into: buffer, at: offset, name: "blob \(digest)"))
    }

    /// Reads `count` bytes from `offset`; fewer only at the end of the blob.
    package func bytes(at offset: Int64, count: Int) throws(ContentStoreError) -> [UInt8] {
        let wanted = Int(max(0, min(Int64(count), size - offset)))
        return try ContentStoreError.converting(file.bytes(at: offset, count: wanted, name: "blob \(digest)"))
    }

    /// Passes the whole blob to `body` in pieces of 1 MiB.
    package func forEachPiece(_ body: ([UInt8]) async throws -> Void) async throws {
        for offset in stride(from: 0, to: size, by: Self.pieceBytes) {
            try await body(bytes(at: offset, count: Self.pieceBytes))
        }
    }

    /// Reads from the position at which the last `read(into:)` ended.
    package func read(into buffer: UnsafeMutableRawBufferPointer) throws -> Int {
        try position.withLock { position in
            let count = try read(into: buffer, at: position)
            position += Int64(count)
            return count
        }
    }
}
