internal import Files
internal import Glibc
internal import Transfer

/// Updates a directory in place from one tree to another; each file is replaced atomically.
///
/// Steps may use the directory meanwhile. Paths that a step has changed since `old` are left alone, and symbolic links
/// are not followed.
struct DirectoryPatch {
    private let root: FileDescriptor
    private let old: LayerManifest
    private let new: LayerManifest
    /// The files whose times, mode or owner alone change.
    ///
    /// They keep their inodes, on which steps may hold locks.
    private var touched: [LayerEntry] = []
    /// The entries that `apply` moves into the directory, with their parents.
    private(set) var staged: [LayerEntry] = []

    init(of path: String, from old: LayerManifest, to new: LayerManifest) throws(SnapshotError) {
        root = try FileDescriptor.directory(path)
        (self.old, self.new) = (old, new)
        let linked = Set((old.entries + new.entries).compactMap(\.linkTarget))
        var changed: Set<[UInt8]> = []
        for entry in new.entries {
            let before = old.entry(at: entry.path)
            guard before != entry else { continue }
            if case .file = entry.kind, before?.kind == entry.kind, before?.attributes == entry.attributes,
                !linked.contains(entry.path)
            {
                touched.append(entry)
            } else {
                changed.insert(entry.path)
                // All names of a file are replaced together.
                if let target = entry.linkTarget { changed.insert(target) }
            }
        }
        staged = new.entriesWithParents { changed.contains($0.path) || ($0.linkTarget.map(changed.contains) ?? false) }
    }

    /// Applies the patch from a directory that has the `staged` entries; returns the digests of the files written.
    func apply(from staging: String) throws(SnapshotError) -> FileDigests {
        let removed = old.entries.filter { new.entry(at: $0.path)?.isDirectory != $0.isDirectory }
        for entry in removed.reversed() where isReplaced(entry.path) { try ignoringConflicts(remove(entry)) }
        // A step may be waiting for a file to appear, or for a lock to disappear. So files arrive in the order in which
        // they were written, and deletions follow them.
        let source = try FileDescriptor.directory(staging)
        for entry in staged.sorted(by: { $0.modified < $1.modified }) where !entry.path.isEmpty {
            try ignoringConflicts(move(entry, from: source))
        }
        for entry in touched { try ignoringConflicts(touch(entry)) }
        for entry in removed.reversed() where !entry.path.isEmpty && !isReplaced(entry.path) {
            try ignoringConflicts(remove(entry))
        }
        // Last, because the changes above set the times of directories.
        let parents = removed.compactMap { new.entry(at: LayerEntry.parent(of: $0.path)) }
        for entry in Set(staged + parents) where entry.isDirectory {
            try ignoringConflicts(
                LayerMaterializer.setMetadata(of: entry, on: root.directory(beneath: entry.path), isNew: false))
        }
        var digests = FileDigests()
        // Not the touched files: a step may have changed one and kept its size and time.
        for entry in staged {
            guard case .file(_, let content) = entry.kind, let found = try? status(of: entry.path),
                Self.matches(found, entry)
            else { continue }
            digests[FileDigests.Stamp(found)] = content
        }
        digests.waitUntilSettled()
        return digests
    }

    /// Whether a path that `new` lacks is in the way of an entry of another type, at or above it.
    private func isReplaced(_ path: [UInt8]) -> Bool {
        guard !path.isEmpty else { return false }
        guard let entry = new.entry(at: path) else { return isReplaced(LayerEntry.parent(of: path)) }
        return entry.isDirectory != old.entry(at: path)?.isDirectory
    }

    private func remove(_ entry: LayerEntry) throws(SnapshotError) {
        if !entry.isDirectory, try !isUnchanged(entry.path) { return }
        try root.entry(beneath: entry.path).perform("unlinkat") {
            unlinkat($0, $1, entry.isDirectory ? AT_REMOVEDIR : 0)
        }
    }

    private func touch(_ entry: LayerEntry) throws(SnapshotError) {
        guard try isUnchanged(entry.path), let file = try root.regularFile(beneath: entry.path) else { return }
        try LayerMaterializer.setMetadata(of: entry, on: file, isNew: false)
    }

    /// Moves a file, or a new directory with its content.
    ///
    /// Entries that moved with their parent are not found, and skipped.
    private func move(_ entry: LayerEntry, from source: FileDescriptor) throws(SnapshotError) {
        let from = try source.entry(beneath: entry.path)
        if try status(of: entry.path) != nil {
            guard !entry.isDirectory, try isUnchanged(entry.path) else { return }
        }
        try root.entry(beneath: entry.path).perform("renameat") { renameat(from.directory.number, $1, $0, $1) }
    }

    /// Whether the path still has the file that `old` lists.
    private func isUnchanged(_ path: [UInt8]) throws(SnapshotError) -> Bool {
        guard let entry = old.entry(at: path), let found = try status(of: path) else { return false }
        return Self.matches(found, entry)
    }

    private static func matches(_ status: stat, _ entry: LayerEntry) -> Bool {
        if case .file(let size, _) = entry.kind, size != status.st_size { return false }
        return entry.isWhiteout || FileTime(status.st_mtim) == entry.modified
    }

    /// Returns the status of a path; nil if its parent exists but the path does not.
    private func status(of path: [UInt8]) throws(SnapshotError) -> stat? {
        let entry = try root.entry(beneath: path)
        return entry.directory.status(of: entry.name.cString)
    }

    private func ignoringConflicts(_ change: @autoclosure () throws(SnapshotError) -> Void) throws(SnapshotError) {
        do { try change() } catch { guard error.isOfConcurrentChange else { throw error } }
    }
}

extension SnapshotError {
    /// Whether a call failed because another process has created, removed or replaced something on its path.
    var isOfConcurrentChange: Bool {
        guard case .system(let call, _, let code) = self else { return false }
        return [ENOENT, ENOTDIR, EISDIR, ELOOP, EEXIST, ENOTEMPTY].contains(code)
            || (call == "readlink" && code == EINVAL)
    }
}

extension FileDescriptor {
    /// Opens a regular file for reading; returns nil for other types, so that a step cannot make the node open a
    /// device.
    func regularFile(beneath path: [UInt8]) throws(SnapshotError) -> FileDescriptor? {
        try SnapshotError.converting(openRegularFile(beneath: path, shown: display(path)))
    }
}
