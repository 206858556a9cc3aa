internal import Files
internal import Glibc

/// Files and directories that are created only as mount points, and removed after the step.
///
/// The mtime of their parent is restored unless the step changed it, so that results are reproducible.
struct MountStubs {
    private struct Stub {
        let tree: RootedTree
        let location: RootedTree.Location
        /// The parent's modification times before and after the stub was created.
        let parentBefore: timespec
        let parentAfter: timespec
    }

    private var stubs: [Stub] = []

    /// Creates the mount point `path` if it is missing; `removesParents` also makes its new parent directories stubs.
    ///
    /// In a tree that other steps share, it stays, as with buildkitd: its removal would detach their mounts on it.
    mutating func add(
        _ path: String, isDirectory: Bool, in tree: RootedTree, isShared: Bool, removesParents: Bool
    ) throws(SystemError) {
        let location = try tree.resolve(path)
        guard !location.exists else { return }
        for count in (location.existing + 1)...location.components.count {
            let part = RootedTree.Location(components: Array(location.components[..<count]), existing: count)
            let isLast = count == location.components.count
            let isRemovable = !isShared && (isLast || removesParents)
            do { try make(part, isDirectory: isDirectory || !isLast, in: tree, isRemovable: isRemovable) } catch {
                guard error.code == EEXIST else { throw error }
            }
        }
    }

    private mutating func make(
        _ location: RootedTree.Location, isDirectory: Bool, in tree: RootedTree, isRemovable: Bool
    ) throws(SystemError) {
        let (directory, text) = try tree.openParent(of: location)
        let before = Self.modified(directory)
        if isDirectory {
            try SystemError.check(mkdirat(directory.number, text, 0o755), "mkdir", location.text)
            // The node's umask must not affect the result; an inherited setgid bit is kept.
            if let status = directory.status(of: text), status.st_mode & 0o755 != 0o755 {
                fchmodat(directory.number, text, status.st_mode & 0o7777 | 0o755, AT_SYMLINK_NOFOLLOW)
            }
        } else {
            _ = try directory.open(entry: text, O_WRONLY | O_CREAT | O_EXCL, mode: 0o644, shown: location.text)
        }
        guard isRemovable else { return }
        stubs.append(Stub(tree: tree, location: location, parentBefore: before, parentAfter: Self.modified(directory)))
    }

    /// Removes the stubs that are still empty, in reverse order of creation.
    func remove() {
        for stub in stubs.reversed() {
            guard let status = stub.tree.status(stub.location),
                let (directory, text) = try? stub.tree.openParent(of: stub.location)
            else { continue }
            let isDirectory = status.isDirectory
            guard isDirectory || (status.isRegularFile && status.st_size == 0) else { continue }
            let now = Self.modified(directory)
            // rmdir fails for a directory with entries, which is kept.
            guard unlinkat(directory.number, text, isDirectory ? Int32(AT_REMOVEDIR) : 0) == 0 else { continue }
            let isInitial = now.tv_sec == stub.parentAfter.tv_sec && now.tv_nsec == stub.parentAfter.tv_nsec
            let restored = isInitial ? stub.parentBefore : now
            futimens(directory.number, [.omit, restored])
        }
    }

    private static func modified(_ directory: FileDescriptor) -> timespec { directory.status?.st_mtim ?? timespec() }
}
