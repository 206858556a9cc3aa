internal import Glibc

/// Removes directory trees without following symbolic links or entering other mounts.
///
/// Removal continues after an error. Only the entries that cannot be removed remain, with their parents.
package enum FileTree {
    /// The maximum number of directories that are open at once.
    ///
    /// A step can create a tree deeper than the descriptor limit, so deeper directories are moved to the top and
    /// removed later.
    private static let levelsMax = 100

    /// An entry that is waiting to be removed.
    ///
    /// An explicit stack replaces recursion, because a deep tree could overflow the thread's stack.
    private struct Entry {
        /// Nil for the working directory.
        let parent: FileDescriptor?
        /// The parent's path for error messages; nil for the root of the tree.
        let parentPath: String?
        let name: [CChar]
        /// The depth below the root of the tree.
        let level: Int
        /// Whether the directory's entries have been queued.
        var isVisited = false

        /// The path for error messages; nil for the root of the tree.
        var path: String? { parentPath.map { $0 + "/" + String(nulTerminated: name) } }

        /// Removes a file or an empty directory; returns 0 on success and `errno` otherwise.
        func remove() -> Int32 {
            let directory = parent?.number ?? AT_FDCWD
            if unlinkat(directory, name, 0) == 0 || errno == ENOENT { return 0 }
            let code = errno
            guard code == EISDIR || code == EPERM else { return code }
            // A mount point fails with EBUSY regardless of its contents, so it is never entered.
            if unlinkat(directory, name, AT_REMOVEDIR) == 0 || errno == ENOENT { return 0 }
            return errno == ENOTDIR ? code : errno
        }

        /// Moves this directory into `top`, another directory of the tree; returns nil if the move fails.
        func moved(to top: FileDescriptor, _ path: String) -> Entry? {
            // A random name avoids collisions.
            let name = "removed-\(UInt64.random(in: .min ... .max))"
            let moved = Entry(parent: top, parentPath: path, name: Array(name.utf8CString), level: 1)
            let directory = parent?.number ?? AT_FDCWD
            return renameat(directory, self.name, top.number, moved.name) == 0 ? moved : nil
        }

        /// Opens a directory to list it.
        func open(_ shown: String) throws(SystemError) -> FileDescriptor {
            let flags = O_RDONLY | O_DIRECTORY | O_NOFOLLOW
            if let parent { return try parent.open(beneath: name, flags, shown: shown) }
            let number = Glibc.open(name, flags | O_CLOEXEC)
            guard number >= 0 else { throw SystemError("open", shown, code: errno) }
            return FileDescriptor(number)
        }
    }

    /// Removes the tree at `path`; returns the first error, or nil if everything was removed.
    @discardableResult
    package static func remove(_ path: String) -> SystemError? {
        remove(Entry(parent: nil, parentPath: nil, name: Array(path.utf8CString), level: 0), path)
    }

    /// Recursively removes an entry of an open directory, then throws the first error, if any.
    ///
    /// `shown` is the path for error messages.
    package static func remove(
        _ name: [CChar], in directory: FileDescriptor, shown: @autoclosure () -> String
    ) throws(SystemError) {
        let tree = Entry(parent: directory, parentPath: nil, name: name, level: 0)
        if let failure = remove(tree, shown()) { throw failure }
    }

    private static func remove(_ tree: Entry, _ shown: @autoclosure () -> String) -> SystemError? {
        var failure: SystemError?
        var pending = [tree]
        var top: (directory: FileDescriptor, path: String)?
        while var entry = pending.popLast() {
            let code = entry.remove()
            if code == 0 { continue }
            let path = entry.path ?? shown()
            guard code == ENOTEMPTY || code == EEXIST, !entry.isVisited else {
                failure = failure ?? SystemError("remove", path, code: code)
                continue
            }
            if entry.level >= levelsMax, let top, let moved = entry.moved(to: top.directory, top.path) {
                // Index 0 is the root of the tree, which must be removed last.
                pending.insert(moved, at: 1)
                continue
            }
            entry.isVisited = true
            pending.append(entry)
            do throws(SystemError) {
                let directory = try entry.open(path)
                top = top ?? (directory, path)
                for name in try DirectoryListing.names(rewinding: directory, shown: path) {
                    pending.append(
                        Entry(parent: directory, parentPath: path, name: name.cString, level: entry.level + 1))
                }
            } catch {
                failure = failure ?? error
            }
        }
        return failure
    }
}
