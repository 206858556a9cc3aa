internal import Glibc

/// Removal of whole trees: links are removed, not followed, and other mounts are not entered.
///
/// What cannot be removed stays with the directories above it; all else goes.
package enum FileTree {
    /// Levels that are emptied at once, a descriptor each.
    ///
    /// Steps can make trees of more levels than a process has descriptors: deeper directories move to the top and come later.
    private static let levelsMax = 100

    /// An entry of a directory that is being emptied.
    ///
    /// A list of them takes the place of recursion: trees may be deeper than the stack of a thread.
    private struct Entry {
        /// Nil for the current directory.
        let parent: FileDescriptor?
        /// The parent's path for messages; nil for the tree itself.
        let parentPath: String?
        let name: [CChar]
        /// Levels below the tree itself.
        let level: Int
        /// Whether the names in it have had their turn.
        var isVisited = false

        /// For messages; nil for the tree itself.
        var path: String? {
            let text = name.dropLast().map { UInt8(bitPattern: $0) }
            return parentPath.map { $0 + "/" + String(decoding: text, as: UTF8.self) }
        }

        /// Removes a file or an empty directory; returns 0 when it is gone, `errno` otherwise.
        func remove() -> Int32 {
            let directory = parent?.number ?? AT_FDCWD
            if unlinkat(directory, name, 0) == 0 || errno == ENOENT { return 0 }
            let code = errno
            guard code == EISDIR || code == EPERM else { return code }
            // A directory that something is mounted on is busy, whatever it holds.
            if unlinkat(directory, name, AT_REMOVEDIR) == 0 || errno == ENOENT { return 0 }
            return errno == ENOTDIR ? code : errno
        }

        /// Makes a directory an entry of `top`, another directory of the tree; nil if it stays where it is.
        func moved(to top: FileDescriptor, _ path: String) -> Entry? {
            // A name that nothing there has.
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

    /// Removes the tree at `path`; returns the first failure, nil when nothing is left.
    @discardableResult
    package static func remove(_ path: String) -> SystemError? {
        remove(Entry(parent: nil, parentPath: nil, name: Array(path.utf8CString), level: 0), path)
    }

    /// Removes an entry of an open directory with all below it, and throws the first failure in the end.
    ///
    /// `shown` is its path for messages.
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
                // Behind the tree itself, which goes last.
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
