package import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Transfer

extension SnapshotStore {
    /// Makes a layer of a directory whose files are only ever replaced, never written to in place.
    ///
    /// Files are hard-linked where the file system is the same, so that an import costs no copy; sockets are left out, and
    /// so is the root directory's own metadata. The layer names a plain root instead, so that it is never the layer of a copy
    /// of its files: steps would see those with two links, and programs such as gzip refuse them.
    /// With the `digests` of an earlier import as `previous`, what did not change since is not read. `filter` says whether a
    /// path belongs to the layer; a directory that does not is not entered. A caller that has just written the files gives
    /// the `writes` that it began before.
    package func importDirectory(
        _ path: String, previous: FileDigests? = nil, writes: PendingWrites? = nil,
        including filter: ((_ path: [UInt8], _ isDirectory: Bool) -> Bool)? = nil
    ) throws -> DirectoryImport {
        let source = try FileDescriptor.file(path, O_RDONLY | O_DIRECTORY)
        var scanner = TreeScanner(form: .plain)
        scanner.filter = filter
        scanner.checksums = checksums
        scanner.known = previous ?? FileDigests()
        try scanner.scan(source)
        let entries = scanner.entries.filter { !$0.path.isEmpty }
        let manifest = try layerManifest(entries.isEmpty ? [] : entries + [Self.defaultRoot])
        let descriptor = LayerDescriptor(id: manifest.id, bytes: manifest.contentBytes)
        guard !contains(manifest.id) else {
            cache(manifest)
            return DirectoryImport(layer: descriptor, digests: scanner.digests, filesRead: scanner.filesRead)
        }
        let staging = try makeStaging()
        defer { staging.remove() }
        let target = staging.layer.contentPath
        var builder = try LayerMaterializer(manifest, at: target)
        try builder.makeDirectories()
        let stamps = Mutex([FileDigests.Stamp?](repeating: nil, count: manifest.entries.count))
        let (count, run) = (manifest.entries.count, Self.linkedRunEntries)
        try ParallelWork.forEach((count + run - 1) / run) { turn throws(SnapshotError) in
            let indices = (turn * run)..<min(count, (turn + 1) * run)
            let linked = try link(indices, of: manifest, from: source, to: target)
            stamps.withLock { $0.replaceSubrange(indices, with: linked) }
        }
        let linked = stamps.withLock { $0 }
        try builder.finish { linked[$0] != nil }
        try seal(staging.layer, as: manifest, writes ?? staging.writes)
        var digests = FileDigests()
        var isCopied = false
        for (entry, stamp) in zip(manifest.entries, linked) {
            guard case .file(_, let content) = entry.kind else { continue }
            if let stamp { digests[stamp] = content } else { isCopied = true }
        }
        if isCopied { digests.add(scanner.digests) }
        return DirectoryImport(layer: descriptor, digests: digests, filesRead: scanner.filesRead)
    }

    /// Neighbours that one thread links; threads wait for each other only within one directory.
    private static let linkedRunEntries = 256

    /// Links the files among some entries into a layer that has its directories, and copies those that take no link.
    ///
    /// Returns a stamp for each entry that is linked: a link changes the inode's ctime.
    private func link(
        _ indices: Range<Int>, of manifest: LayerManifest, from source: FileDescriptor, to target: String
    ) throws(SnapshotError) -> [FileDigests.Stamp?] {
        var builder = try LayerMaterializer(manifest, at: target)
        var last: (path: ArraySlice<UInt8>, directory: FileDescriptor) = ([], source)
        var stamps = [FileDigests.Stamp?](repeating: nil, count: indices.count)
        for (position, entry) in manifest.entries[indices].enumerated() {
            guard case .file(let size, _) = entry.kind else { continue }
            let (parentPath, name) = split(entry.path)
            if parentPath != last.path { last = (parentPath, try source.directory(beneath: parentPath)) }
            let parent = last.directory
            do throws(SnapshotError) {
                try builder.link(parent, entry.path, as: entry)
            } catch {
                guard error.forbidsLink else { throw error }
                let from = try parent.file(beneath: name, O_RDONLY | O_NONBLOCK)
                try FileContent.copy(from: from, to: builder.makeFile(entry), size: size, entry.path)
                continue
            }
            var status = stat()
            guard withCPath(name, { fstatat(parent.number, $0, &status, AT_SYMLINK_NOFOLLOW) }) == 0 else {
                throw .last("fstatat", entry.displayPath)
            }
            stamps[position] = FileDigests.Stamp(status)
        }
        return stamps
    }
}

/// What `SnapshotStore.importDirectory` made.
package struct DirectoryImport: Sendable {
    package let layer: LayerDescriptor
    /// Give it to the next import of the same directory: files that did not change are not read again then.
    package let digests: FileDigests
    /// Files whose content had to be read.
    package let filesRead: Int
}
