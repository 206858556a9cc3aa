package import ClusterModel
internal import Files
internal import Glibc
package import OCI
internal import Synchronization
internal import Transfer

extension SnapshotStore {
    /// Creates a layer from a directory whose files are only ever replaced, never modified in place.
    ///
    /// Files on the same file system are hard-linked instead of copied. Sockets and the root's own metadata are
    /// omitted. The layer has an explicit default root, so its id differs from that of a layer that copies its files,
    /// and `copyIfShared` recognises it: steps must not see files with two links, which programs such as gzip reject.
    ///
    /// With the `digests` of an earlier import as `previous`, unchanged files are not read. `filter` selects the paths;
    /// excluded directories are not entered. A caller that has just written the files passes the `writes` that it began
    /// beforehand. The directories and hard links of a `recycled` layer are reused.
    package func importDirectory(
        _ path: String, previous: FileDigests? = nil, writes: PendingWrites? = nil, recycled: RecycledLayer? = nil,
        including filter: ((_ path: [UInt8], _ isDirectory: Bool) -> Bool)? = nil
    ) throws -> DirectoryImport {
        let source = try FileDescriptor.file(path, O_RDONLY | O_DIRECTORY)
        var scanner = TreeScanner(form: .plain)
        scanner.filter = filter
        scanner.checksums = checksums
        scanner.known = previous ?? FileDigests()
        if let recycled { scanner.known.add(try recycled.digestsOfReusedFiles()) }
        try scanner.scan(source)
        let entries = scanner.entries.filter { !$0.path.isEmpty }
        let manifest = try buildLayerManifest(entries.isEmpty ? [] : entries + [Self.defaultRoot])
        let descriptor = manifest.layerDescriptor
        guard !contains(manifest.id) else {
            cache(manifest)
            return DirectoryImport(layer: descriptor, digests: scanner.digests, filesRead: scanner.filesRead)
        }
        let staging = try makeStaging()
        defer { staging.remove() }
        let target = staging.layer.contentPath
        var (finder, existing) = (EntryFinder(source), [[UInt8]: FileDigests.Stamp]())
        try recycled?.move(to: target, for: manifest) { entry, status throws(SnapshotError) in
            let stamp = FileDigests.Stamp(status)
            guard try FileDigests.Stamp(finder.entry(at: entry.path).status()) == stamp else { return false }
            existing[entry.path] = stamp
            return true
        }
        var builder = try LayerMaterializer(manifest, at: target)
        try builder.makeDirectories()
        let stamps = Mutex([FileDigests.Stamp?](repeating: nil, count: manifest.entries.count))
        let (count, run) = (manifest.entries.count, Self.linkedRunEntries)
        try ParallelWork.forEach((count + run - 1) / run) { [existing] turn throws(SnapshotError) in
            let indices = (turn * run)..<min(count, (turn + 1) * run)
            let linked = try link(indices, of: manifest, from: source, to: target, existing: existing)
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

    /// Fills an empty directory with copies of a pinned layer's files.
    package func copy(_ layer: Digest, into path: String) throws {
        try copy(manifest(of: layer), of: layer, into: path)
    }

    private func copy(_ part: LayerManifest, of layer: Digest, into path: String) throws {
        var files = FileLocations()
        files.add(part, at: contentPath(of: layer))
        try TreeCopy(manifest: part, files: files, isStopped: { false }).make(in: path)
    }

    /// Copies an imported layer to `path` if its files have hard links elsewhere; returns whether it did.
    ///
    /// The copy may lack everything outside `selector`, a path in the layer; an empty one selects all.
    func copyIfShared(_ layer: Digest, selector: [UInt8], to path: String) throws -> Bool {
        var part = try manifest(of: layer)
        guard part.entries.first == Self.defaultRoot else { return false }
        var links: [[UInt8]: Int] = [:]
        for target in part.entries.lazy.compactMap(\.linkTarget) { links[target, default: 0] += 1 }
        switch part.entry(at: selector)?.kind {
        case .file where links.isEmpty, .directory where links.isEmpty && !selector.isEmpty:
            let slash = [UInt8(ascii: "/")]
            let below = selector + slash
            part = try layerManifest(
                part.entries.filter {
                    $0.path.isEmpty || $0.path.starts(with: below) || below.starts(with: $0.path + slash)
                })
        default: break
        }
        var finder = EntryFinder(try FileDescriptor.directory(contentPath(of: layer)))
        let isShared = try part.entries.contains { entry in
            guard case .file = entry.kind else { return false }
            return try Int(finder.entry(at: entry.path).status().st_nlink) > 1 + links[entry.path, default: 0]
        }
        guard isShared else { return false }
        try makeDirectory(path)
        try copy(part, of: layer, into: path)
        return true
    }

    /// The number of adjacent entries that one thread links; threads contend only within a directory.
    private static let linkedRunEntries = 256

    /// Hard-links the files among some entries into a layer whose directories exist, and copies those that cannot be
    /// linked.
    ///
    /// Returns a new stamp for each linked entry, because linking changes the inode's ctime. The `existing` files are
    /// linked already.
    private func link(
        _ indices: Range<Int>, of manifest: LayerManifest, from source: FileDescriptor, to target: String,
        existing: [[UInt8]: FileDigests.Stamp]
    ) throws(SnapshotError) -> [FileDigests.Stamp?] {
        var builder = try LayerMaterializer(manifest, at: target)
        var finder = EntryFinder(source)
        var stamps = [FileDigests.Stamp?](repeating: nil, count: indices.count)
        for (position, entry) in manifest.entries[indices].enumerated() {
            guard case .file(let size, _) = entry.kind else { continue }
            stamps[position] = existing[entry.path]
            guard stamps[position] == nil else { continue }
            let file = try finder.entry(at: entry.path)
            guard try builder.linkOrCopy(file, size: size, as: entry) else { continue }
            stamps[position] = FileDigests.Stamp(try file.status())
        }
        return stamps
    }
}

/// The result of `SnapshotStore.importDirectory`.
package struct DirectoryImport: Sendable {
    package let layer: LayerDescriptor
    /// The digests for the next import of the same directory, which then skips unchanged files.
    package let digests: FileDigests
    /// The number of files whose content was read.
    package let filesRead: Int
}
