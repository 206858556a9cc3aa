package import ClusterModel
package import ContentStore
internal import Files
internal import Glibc
internal import OCI
package import Snapshots
internal import Tasks

/// Creates a layer with one file from a blob: the result of HTTP sources, uploads and blob sources.
package struct SingleFileLayer: Sendable {
    private static let pieceBytes = 1 << 20
    private static let rootMode: mode_t = 0o755

    private let content: ContentStore
    private let snapshots: SnapshotStore

    package init(content: ContentStore, snapshots: SnapshotStore) {
        self.content = content
        self.snapshots = snapshots
    }

    /// Creates the layer; equal files produce equal layers on every node.
    package func make(_ file: HTTPFile) async throws -> LayerChain {
        try await BlockingThread.run { try layer(file) }
    }

    private func layer(_ file: HTTPFile) throws -> LayerChain {
        let work = try snapshots.prepare(over: .scratch)
        do {
            try write(file, below: work.path)
            return LayerChain(try snapshots.commit(work).map { [$0] } ?? [])
        } catch {
            snapshots.discard(work)
            throw error
        }
    }

    private func write(_ file: HTTPFile, below root: String) throws {
        let reader = try content.reader(of: file.digest)
        let path = root + "/" + file.filename
        let target = try FileDescriptor.open(path, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW, mode: 0o600)
        var offset: Int64 = 0
        while offset < reader.size {
            let piece = try reader.bytes(at: offset, count: Self.pieceBytes)
            try target.writeAll(piece, name: path)
            offset += Int64(piece.count)
        }
        // Set the owner first: chown clears the setuid bit.
        guard fchown(target.number, file.uid, file.gid) == 0 else { throw Self.failure("fchown", path) }
        guard fchmod(target.number, mode_t(file.mode)) == 0 else { throw Self.failure("fchmod", path) }
        let time = timespec(tv_sec: Int(file.modified ?? 0), tv_nsec: 0)
        guard futimens(target.number, [time, time]) == 0 else { throw Self.failure("futimens", path) }
        guard chmod(root, Self.rootMode) == 0 else { throw Self.failure("chmod", root) }
        guard utimensat(AT_FDCWD, root, [time, time], 0) == 0 else { throw Self.failure("utimensat", root) }
    }

    private static func failure(_ call: String, _ path: String) -> SystemError {
        SystemError(call, path, code: errno)
    }
}
