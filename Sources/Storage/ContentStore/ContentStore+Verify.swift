internal import Files
internal import Glibc
package import OCI
internal import Tasks

/// A stored blob whose content does not match its digest.
package struct BlobDamage: Sendable, Hashable, CustomStringConvertible {
    package let digest: Digest
    /// The blob's file.
    package let path: String
    /// The size of the file.
    package let size: Int64
    /// The digest of the file's content.
    package let actual: Digest

    package var description: String { "blob \(digest): \(path): its \(size) bytes have digest \(actual)" }
}

extension BlobReader {
    /// Bytes per read: the buffer stays in the CPU's cache.
    private static let hashedBytes = 256 << 10

    /// Reads and hashes the whole blob, blocking the thread; returns nil if it matches its digest.
    ///
    /// - Throws: `.system` if the disk cannot be read.
    package func damage() throws(ContentStoreError) -> BlobDamage? {
        var hasher = DigestHasher()
        let size = try scan {
            hasher.update($0)
            return true
        }
        let actual = hasher.finish()
        return actual == digest ? nil : BlobDamage(digest: digest, path: path, size: size, actual: actual)
    }

    /// Passes the blob to `body` piece by piece, until it ends or `body` returns false; returns the bytes read.
    @discardableResult
    package func scan(_ body: (UnsafeRawBufferPointer) -> Bool) throws(ContentStoreError) -> Int64 {
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: Self.hashedBytes, alignment: 64)
        defer { buffer.deallocate() }
        var offset: Int64 = 0
        while true {
            let count = try read(into: buffer, at: offset)
            offset += Int64(count)
            guard count > 0, body(UnsafeRawBufferPointer(rebasing: buffer[..<count])) else { return offset }
        }
    }
}

extension ContentStore {
    /// Like `verify`, but without blocking the caller's thread.
    package func hasIntact(_ digest: Digest) async throws -> Bool {
        guard contains(digest) else { return false }
        return try await BlockingThread.runPooled { try self.verify(digest) }
    }

    /// Reads the whole blob and returns whether the store has an undamaged copy; a damaged copy is deleted.
    ///
    /// - Throws: `.system` when the blob cannot be opened or deleted.
    package func verify(_ digest: Digest) throws(ContentStoreError) -> Bool {
        let reader: BlobReader
        do throws(ContentStoreError) { reader = try self.reader(of: digest) } catch {
            guard case .notFound = error else { throw error }
            return false
        }
        do throws(ContentStoreError) {
            guard let damage = try damage(of: reader) else { return true }
            try discard(reader, damage)
        } catch {
            guard case .system(_, _, EIO) = error else { throw error }
            try discard(reader, error)
        }
        return false
    }

    /// Opens a blob without marking it as used, so that garbage collection may still evict it.
    package func readerForScrub(of digest: Digest) throws(ContentStoreError) -> BlobReader {
        try BlobReader(path: path(of: digest), digest: digest)
    }

    private func damage(of reader: BlobReader) throws(ContentStoreError) -> BlobDamage? {
        let known = checksums.checksum(of: reader.digest)
        var checksum: UInt32 = 0
        var hasher = DigestHasher()
        try reader.scan { bytes in
            checksum = ChecksumCache.checksum(bytes, after: checksum)
            if known == nil { hasher.update(bytes) }
            return true
        }
        guard known == checksum || known == nil && hasher.finish() == reader.digest else { return try reader.damage() }
        checksums.insert(checksum, for: reader.digest)
        return nil
    }

    func discard(_ reader: BlobReader, _ damage: some CustomStringConvertible) throws(ContentStoreError) {
        if try delete(reader) { onDamage(damage.description) }
    }

    /// Deletes the file that `reader` has open, unless it has been replaced or removed; returns whether it was deleted.
    @discardableResult
    package func delete(_ reader: BlobReader) throws(ContentStoreError) -> Bool {
        let path = reader.path
        var (opened, named) = (stat(), stat())
        guard fstat(reader.file.number, &opened) == 0 else { throw .last("fstat", path) }
        guard stat(path, &named) == 0 else {
            if errno == ENOENT { return false }
            throw .last("stat", path)
        }
        guard opened.st_dev == named.st_dev, opened.st_ino == named.st_ino else { return false }
        try delete(reader.digest)
        return true
    }
}
