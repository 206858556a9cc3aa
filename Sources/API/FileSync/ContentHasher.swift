internal import Files
internal import Foundation
internal import Glibc
internal import OCI
internal import Protos
internal import Synchronization
internal import Tasks
internal import Transfer

/// Computes the digests that a sender lists with its files, which are those of a layer's manifest.
///
/// The digests of a large tree are stored for the next transfer. Like Git's index, the store identifies a file by its
/// inode and ctime, which no program can set, and omits files that could change again without getting a new ctime.
final class ContentHasher: Sendable {
    /// A larger file gets no digest, because the receiver's idle timeout could expire while a slow disk reads it.
    private static let fileBytesMax: Int64 = 16 << 30
    /// A smaller tree is hashed in about a millisecond, so its digests are not stored.
    private static let storedBytesMin: Int64 = 1 << 20
    /// The number of bytes that take as long to hash as a file takes to open.
    private static let fileCostBytes: Int64 = 4 << 10
    /// The number of trees whose digests are stored; the most recently written ones stay.
    private static let treesMax = 64
    /// The age of a ctime from which every change gives a new one; the coarsest file systems count in two seconds.
    private static let settledSeconds = 3
    /// The length of a file's version: its device, inode, size, ctime and mtime.
    private static let versionBytes = 7 * MemoryLayout<Int>.size

    private struct State {
        /// The digests to store, by version.
        var digests: [[UInt8]: Digest] = [:]
        var bytes: Int64 = 0
    }

    private let root: DirectoryHandle
    private let store: URL?
    private let stored: [[UInt8]: Digest]
    private let state = Mutex(State())

    /// Creates a hasher for the files that `patterns` select; `cacheDirectory` holds the stores of all trees.
    init(root: DirectoryHandle, patterns: [[String]], cacheDirectory: String?) {
        self.root = root
        let name = Digest.of("\(root.directory.status?.version.prefix(2) ?? []) \(patterns)".utf8).hex
        store = cacheDirectory.map { URL(fileURLWithPath: $0 + "/" + name) }
        let bytes = store.flatMap { try? [UInt8](Data(contentsOf: $0)) } ?? []
        let length = Self.versionBytes + Digest.byteCount
        var digests: [[UInt8]: Digest] = [:]
        for end in stride(from: length, through: bytes.count, by: length) {
            let record = bytes[(end - length)..<end]
            digests[Array(record.prefix(Self.versionBytes))] = Digest(bytes: record.suffix(Digest.byteCount))
        }
        stored = digests
    }

    /// Hashes regular files on all CPUs; other entries, hard links and unreadable files get nil.
    func digests(of entries: [Fsutil_Types_Stat]) -> [Digest?] {
        let found = Mutex([Digest?](repeating: nil, count: entries.count))
        BlockingThread.forEach(entries.count) { index in
            let entry = entries[index]
            guard entry.mode & GoFileMode.typeBits == 0, entry.linkname.isEmpty, entry.size <= Self.fileBytesMax,
                let digest = try? digest(of: entry)
            else { return }
            found.withLock { $0[index] = digest }
        }
        return found.withLock { $0 }
    }

    private func digest(of entry: Fsutil_Types_Stat) throws -> Digest? {
        let now: Int = time(nil)
        guard var status = root.directory.status(of: entry.path) else { return nil }
        var version: [UInt8] = Self.version(of: status)
        var digest: Digest? = stored[version]
        // A file that this user cannot read must fail the build, whatever was stored for it.
        if digest == nil || faccessat(root.directory.number, entry.path, R_OK, 0) != 0 {
            let file: OpenFile = try root.openFile(entry.path)
            guard let opened = file.descriptor.status, opened.isRegularFile else { return nil }
            status = opened
            version = Self.version(of: opened)
            digest = try file.contentDigest(size: entry.size)
        }
        guard status.st_size == Int(entry.size) else { return nil }
        state.withLock { [status, version, digest] state in
            state.bytes += entry.size + Self.fileCostBytes
            if status.st_ctim.tv_sec <= now - Self.settledSeconds { state.digests[version] = digest }
        }
        return digest
    }

    private static func version(of status: stat) -> [UInt8] {
        (status.version + [status.st_mtim.tv_sec, status.st_mtim.tv_nsec]).withUnsafeBytes { Array($0) }
    }

    /// Stores the digests if that is worthwhile; a failure only makes the next transfer slower.
    func save() {
        let (digests, bytes) = state.withLock { ($0.digests, $0.bytes) }
        guard let store, bytes >= Self.storedBytesMin, digests != stored else { return }
        let directory = store.deletingLastPathComponent().path
        try? FileManager.default.createDirectory(
            atPath: directory, withIntermediateDirectories: true, attributes: [.posixPermissions: 0o700])
        try? Data(digests.flatMap { $0.key + $0.value.bytes }).write(to: store, options: .atomic)
        let stores = (DirectoryListing.names(directory) ?? []).map { directory + "/" + $0 }
            .map { (path: $0, written: stat.of($0)?.st_mtim.nanoseconds ?? 0) }
        for old in stores.sorted(by: { $0.written > $1.written }).dropFirst(Self.treesMax) { unlink(old.path) }
    }
}

extension OpenFile {
    /// Returns the `ChunkedContent.digest` of the first `size` bytes; nil if the file is shorter.
    func contentDigest(size: Int64) throws(SystemError) -> Digest? {
        var chunker = ContentChunker(size: size)
        var position: Int64 = 0
        while position < size {
            let space = chunker.freeSpace.prefix(Int(size - position))
            let count = try descriptor.read(into: .init(rebasing: space), at: position, name: path)
            guard count > 0 else { return nil }
            chunker.advance(by: count)
            position += Int64(count)
        }
        return chunker.finish().digest
    }
}
