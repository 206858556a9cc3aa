internal import COpenSSL
internal import Dispatch
internal import Files
internal import Glibc
internal import Protos
internal import Synchronization

/// A file that is copied from an earlier checkout instead of being requested, if the content has the expected blob id.
///
/// The id is computed from the bytes at every use, so neither a forged index nor a corrupt file can plant content.
struct GitBlobCopy: Sendable {
    private static let pieceBytes: Int64 = 1 << 20
    /// The number of adjacent files that one thread copies; threads contend only within a directory.
    private static let runFiles = 256

    let id: UInt32
    let entry: Fsutil_Types_Stat
    let blob: [UInt8]
    let owner: (uid: uid_t, gid: gid_t)
    /// The name under which the file is written; nil to write it in place.
    let temporaryName: String?

    /// Makes the copies on all CPUs, and returns the ids of those that succeeded.
    static func make(_ copies: [GitBlobCopy], from checkout: String, in root: DirectoryHandle) -> Set<UInt32> {
        guard let source = try? DirectoryHandle.openRoot(checkout) else { return [] }
        let copied = Mutex(Set<UInt32>())
        DispatchQueue.concurrentPerform(iterations: (copies.count + runFiles - 1) / runFiles) { run in
            var directory = root
            var ids: [UInt32] = []
            for copy in copies[(run * runFiles)...].prefix(runFiles)
            where (try? copy.make(from: source, in: root, lastDirectory: &directory)) == true {
                ids.append(copy.id)
            }
            copied.withLock { [ids] in $0.formUnion(ids) }
        }
        return copied.withLock { $0 }
    }

    private func make(
        from source: DirectoryHandle, in root: DirectoryHandle, lastDirectory directory: inout DirectoryHandle
    ) throws -> Bool {
        guard let file = try source.directory.openRegularFile(beneath: Array(entry.path.utf8), shown: entry.path),
            file.status?.st_size == Int(entry.size), try blobID(of: file) == blob
        else { return false }
        let (parent, name) = SyncPath.split(entry.path)
        if !directory.isAt(parent) { directory = try root.openDirectory(parent) }
        let written = temporaryName ?? name
        let target = try directory.createFile(written)
        do {
            try file.copy(to: target.descriptor, size: entry.size, name: entry.path)
            try directory.setMetadata(written, of: entry, owner: owner, open: target)
            if temporaryName != nil { try directory.rename(written, to: name) }
        } catch {
            try? directory.unlink(written)
            throw error
        }
        return true
    }

    private func blobID(of file: FileDescriptor) throws -> [UInt8] {
        var hasher = SHA_CTX()
        SHA1_Init(&hasher)
        let header = Array("blob \(entry.size)\u{0}".utf8)
        SHA1_Update(&hasher, header, header.count)
        for offset in stride(from: 0, to: entry.size, by: Int(Self.pieceBytes)) {
            let piece = try file.bytes(
                at: offset, count: Int(min(Self.pieceBytes, entry.size - offset)), name: entry.path)
            SHA1_Update(&hasher, piece, piece.count)
        }
        var digest = [UInt8](repeating: 0, count: Int(SHA_DIGEST_LENGTH))
        SHA1_Final(&digest, &hasher)
        return digest
    }
}
