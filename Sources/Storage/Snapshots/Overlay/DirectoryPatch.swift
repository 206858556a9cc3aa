internal import Files
internal import Glibc
internal import Transfer

/// Updates a directory that nothing uses from one tree to another, and leaves the equal files alone.
struct DirectoryPatch {
    private let root: FileDescriptor
    private let old: LayerManifest
    private let new: LayerManifest
    /// The files whose times, mode or owner alone change.
    private var touched: [LayerEntry] = []
    /// The entries that `apply` moves into the directory, with their parents.
    private(set) var staged: [LayerEntry] = []

    init(of path: String, from old: LayerManifest, to new: LayerManifest) throws(SnapshotError) {
        root = try FileDescriptor.directory(path)
        self.old = old
        self.new = new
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

    /// Applies the patch from a directory that has the `staged` entries; returns the digests of the files changed.
    ///
    /// `sockets` are the names in the directory that `old` omits. After an error, it has neither tree.
    func apply(from staging: String, removing sockets: [[UInt8]]) throws(SnapshotError) -> FileDigests {
        let removed = old.entries.filter { new.entry(at: $0.path)?.isDirectory != $0.isDirectory }
        for path in sockets { try root.entry(beneath: path).perform("unlinkat") { unlinkat($0, $1, 0) } }
        for entry in removed.reversed() {
            try root.entry(beneath: entry.path).perform("unlinkat") {
                unlinkat($0, $1, entry.isDirectory ? AT_REMOVEDIR : 0)
            }
        }
        let source = try FileDescriptor.directory(staging)
        // A new directory moves with its content.
        for entry in staged
        where wasDirectory(LayerEntry.parent(of: entry.path)) && !(entry.isDirectory && wasDirectory(entry.path)) {
            let from = try source.entry(beneath: entry.path)
            try root.entry(beneath: entry.path).perform("renameat") { renameat(from.directory.number, $1, $0, $1) }
        }
        for entry in touched {
            try LayerMaterializer.setMetadata(
                of: entry, on: root.contents(beneath: entry.path, isMount: true), isNew: false)
        }
        // Last, because the changes above set the times of directories.
        let parents = (removed.map(\.path) + sockets).compactMap { new.entry(at: LayerEntry.parent(of: $0)) }
        for entry in Set(staged + parents) where entry.isDirectory { try setMetadata(ofDirectory: entry) }
        var digests = FileDigests()
        for entry in staged + touched {
            guard case .file(_, let content) = entry.kind else { continue }
            digests[FileDigests.Stamp(try root.entry(beneath: entry.path).status())] = content
        }
        digests.waitUntilSettled()
        return digests
    }

    private func wasDirectory(_ path: [UInt8]) -> Bool { old.entry(at: path)?.isDirectory == true }

    private func setMetadata(ofDirectory entry: LayerEntry) throws(SnapshotError) {
        let directory = try root.directory(beneath: entry.path)
        let former = wasDirectory(entry.path) ? old.entry(at: entry.path)?.attributes ?? [] : []
        for attribute in former where !entry.attributes.contains(where: { $0.name == attribute.name }) {
            try LayerAttributes.remove(
                attribute.name, at: DirectoryEntry(directory: directory, name: [], path: entry.path))
        }
        try LayerMaterializer.setMetadata(of: entry, on: directory, isNew: false)
    }
}
