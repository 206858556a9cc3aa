package import Glibc

extension FileTree {
    /// The number of a walk's outermost directories that stay open.
    private static let openLevelsMax = 64

    /// A directory on the way to the one that is being walked.
    private struct Level {
        /// Nil while it is closed.
        var directory: FileDescriptor?
        let identity: ArraySlice<Int>?
        var subdirectories: [[CChar]] = []
    }

    /// Visits every entry below the directory `path` with its parent, at any depth and whatever its name.
    ///
    /// No symbolic link is followed, even if a step changes the tree meanwhile. Entries that vanish or move may be
    /// skipped.
    package static func walk(_ path: String, _ visit: (FileDescriptor, [CChar], stat) -> Void) {
        let flags = O_RDONLY | O_DIRECTORY
        var levels: [Level] = []
        func identity(of directory: FileDescriptor) -> ArraySlice<Int>? { directory.status?.version.prefix(2) }
        var next = try? FileDescriptor.open(path, flags)
        while next != nil || !levels.isEmpty {
            if let directory = next.take() {
                var level = Level(directory: directory, identity: identity(of: directory))
                for bytes in (try? DirectoryListing.names(rewinding: directory, shown: path)) ?? [] {
                    let name = bytes.cString
                    guard let status = directory.status(of: name) else { continue }
                    visit(directory, name, status)
                    if status.isDirectory { level.subdirectories.append(name) }
                }
                if levels.count > openLevelsMax { levels[levels.count - 1].directory = nil }
                levels.append(level)
            }
            let last = levels.count - 1
            if let directory = levels[last].directory, let name = levels[last].subdirectories.popLast() {
                next = try? directory.open(beneath: name, flags, shown: path)
                continue
            }
            // `..` is the closed parent unless the directory has moved.
            guard let finished = levels.removeLast().directory, last > 0, levels[last - 1].directory == nil,
                let parent = try? finished.open(entry: "..", flags, shown: path),
                let found = identity(of: parent), found == levels[last - 1].identity
            else { continue }
            levels[last - 1].directory = parent
        }
    }
}
