internal import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Transfer

extension SnapshotStore {
    /// Makes a layer of a directory whose files are only ever replaced, never written to in place.
    ///
    /// Files are hard-linked where the file system is the same, so that an import costs no copy; sockets are left out, and
    /// so is the root directory's own metadata. The layer names a plain root instead, so that it is never the layer of a copy
    /// of its files: steps would see those with two links, and programs such as gzip refuse them.
    /// With the `digests` of an earlier import as `previous`, what did not change since is not read. `filter` says whether a
    /// path belongs to the layer; a directory that does not is not entered.
    package func importDirectory(
        _ path: String, previous: FileDigests? = nil,
        including filter: ((_ path: [UInt8], _ isDirectory: Bool) -> Bool)? = nil
    ) throws -> DirectoryImport {
        let source = try FileDescriptor.file(path, O_RDONLY | O_DIRECTORY)
        var scanner = TreeScanner(form: .plain)
        scanner.filter = filter
        scanner.known = previous ?? FileDigests()
        try scanner.scan(source)
        let entries = scanner.entries.filter { !$0.path.isEmpty }
        let manifest = try layerManifest(entries.isEmpty ? [] : entries + [Self.defaultRoot])
        let descriptor = LayerDescriptor(id: manifest.id, bytes: manifest.contentBytes)
        guard !contains(manifest.id) else {
            remember(manifest)
            return DirectoryImport(layer: descriptor, digests: scanner.digests, filesRead: scanner.filesRead)
        }
        let staging = try makeStaging()
        defer { staging.remove() }
        var digests = FileDigests()
        var isCopied = false
        var linked: Set<[UInt8]> = []
        var builder = try LayerMaterializer(manifest, at: staging.layer.contentPath)
        try builder.makeDirectories()
        var last: (path: ArraySlice<UInt8>, directory: FileDescriptor) = ([], source)
        for entry in manifest.entries {
            guard case .file(let size, let content) = entry.kind else { continue }
            let parentPath = split(entry.path).parent
            if parentPath != last.path { last = (parentPath, try source.directory(beneath: parentPath)) }
            let parent = last.directory
            do throws(SnapshotError) {
                try builder.link(parent, entry.path, as: entry)
                linked.insert(entry.path)
                // The link has changed the inode's ctime: remember it as it is now.
                var status = stat()
                let name = split(entry.path).name
                guard withCPath(name, { fstatat(parent.number, $0, &status, AT_SYMLINK_NOFOLLOW) }) == 0 else {
                    throw .last("fstatat", entry.displayPath)
                }
                digests[FileDigests.Stamp(status)] = content
            } catch {
                guard error.forbidsLink else { throw error }
                try copy(entry, size: size, from: parent, to: &builder)
                isCopied = true
            }
        }
        try builder.finish { linked.contains(manifest.entries[$0].path) }
        try seal(staging.layer, as: manifest)
        if isCopied { digests.add(scanner.digests) }
        return DirectoryImport(layer: descriptor, digests: digests, filesRead: scanner.filesRead)
    }

    /// Copies a file's content into the layer that is being built.
    func copy(
        _ entry: LayerEntry, size: Int64, from parent: FileDescriptor, to builder: inout LayerMaterializer
    ) throws(SnapshotError) {
        let from = try parent.file(beneath: split(entry.path).name, O_RDONLY | O_NONBLOCK)
        let to = try builder.makeFile(entry)
        try FileContent.copy(from: from, to: to, size: size, entry.path)
    }
}
