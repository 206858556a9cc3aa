internal import Files
internal import Glibc
internal import Interfaces
internal import OCI
internal import Protos
internal import Synchronization
internal import Tasks

/// A file that is copied from an earlier checkout instead of being requested, if the content has the listed digest.
///
/// The digest is computed from the bytes at every use, so a corrupt file is never taken. A file of a recycled checkout
/// is not copied, but gets the new metadata.
struct CheckoutCopy: Sendable {
    /// The number of adjacent files that one thread copies; threads contend only within a directory.
    private static let runFiles = 256

    /// A tree whose last directory stays open.
    private struct Tree {
        private let root: DirectoryHandle
        private var last: DirectoryHandle

        init(_ root: DirectoryHandle) { (self.root, last) = (root, root) }

        mutating func directory(_ path: String) throws(SystemError) -> DirectoryHandle {
            if !last.isAt(path) { last = try root.openDirectory(path) }
            return last
        }
    }

    let id: UInt32
    let entry: Fsutil_Types_Stat
    let digest: Digest
    let owner: (uid: uid_t, gid: gid_t)
    /// The name under which the file is written; nil to write it in place.
    let temporaryName: String?

    /// Makes the copies on all CPUs, and returns the ids of those that succeeded.
    static func make(_ copies: [CheckoutCopy], from checkout: EarlierCheckout, in root: DirectoryHandle) -> Set<UInt32>
    {
        let open = { (path: String?) in path.flatMap { try? Tree(DirectoryHandle.openRoot($0)) } }
        let trees = (recycled: open(checkout.recycledPath), kept: open(checkout.path))
        let copied = Mutex(Set<UInt32>())
        BlockingThread.forEach((copies.count + runFiles - 1) / runFiles) { run in
            var (recycled, kept, target) = (trees.recycled, trees.kept, Tree(root))
            let batch = copies[(run * runFiles)...].prefix(runFiles)
            var ahead = recycled ?? kept
            for copy in batch { try? copy.open(in: &ahead)?.file.descriptor.startReadahead() }
            let ids = batch.filter { copy in
                (try? copy.make(from: &recycled, isRecycled: true, in: &target)) == true
                    || (try? copy.make(from: &kept, isRecycled: false, in: &target)) == true
            }.map(\.id)
            copied.withLock { $0.formUnion(ids) }
        }
        return copied.withLock { $0 }
    }

    /// Opens the file's earlier version, if it is a regular file of the same size.
    private func open(in earlier: inout Tree?) throws -> (file: OpenFile, status: stat, directory: DirectoryHandle)? {
        let (parent, name) = SyncPath.split(entry.path)
        guard let directory = try earlier?.directory(parent), let status = try directory.stat(name),
            status.isRegularFile, status.st_size == Int(entry.size)
        else { return nil }
        return (try directory.openFile(name), status, directory)
    }

    private func make(from earlier: inout Tree?, isRecycled: Bool, in tree: inout Tree) throws -> Bool {
        let (parent, name) = SyncPath.split(entry.path)
        guard let (file, status, source) = try open(in: &earlier), try file.contentDigest(size: entry.size) == digest
        else { return false }
        let directory = try tree.directory(parent)
        // The link counts prove that no layer or other context would see the new metadata.
        if isRecycled, status.st_nlink == 2, try directory.stat(name).map(InodeID.init) == InodeID(status) {
            try directory.setMetadata(name, of: entry, owner: owner, open: file, found: status)
            return true
        }
        let (written, isLinked) = (temporaryName ?? name, isRecycled && status.st_nlink == 1)
        if isLinked { try directory.makeLink(written, to: name, in: source) }
        let target = isLinked ? file : try directory.createFile(written)
        do {
            if !isLinked { try file.descriptor.copy(to: target.descriptor, size: entry.size, name: entry.path) }
            try directory.setMetadata(written, of: entry, owner: owner, open: target, found: isLinked ? status : nil)
            if temporaryName != nil { try directory.rename(written, to: name) }
        } catch {
            try? directory.unlink(written)
            throw error
        }
        return true
    }
}
