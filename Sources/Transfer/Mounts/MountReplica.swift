package import ClusterModel

/// The state of one replica of a cache mount: a last-writer-wins map from paths to entries, with tombstones.
///
/// All changes of one snapshot have one stamp, so of two concurrent snapshots the same one wins on every path that both
/// changed. The live entries always form a valid tree, but that is a state of the tools only if the writes of the merged
/// replicas have no conflict (`MountWrites`). See docs/dev/decisions/002-cache-mounts.md.
package struct MountReplica: Sendable {
    /// The file in the root of a snapshot's layer that holds `encodedIndex`; steps never see it.
    package static let indexName = Array(".peerbuild-mount-index".utf8)
    /// The number of deletions kept, about 10 MB of paths.
    ///
    /// Older ones follow from the version vector; see `forgottenDeletions`.
    static let tombstonesMax = 100_000
    private static let format: UInt8 = 2
    /// The maximum size of a file that may be a lock, such as one with a process ID and a host name.
    private static let lockBytesMax: Int64 = 256

    private struct Record: Sendable {
        /// The last write that changed more than the modification time.
        var changed: WriteStamp
        /// The last write.
        var stamp: WriteStamp
        var extent: WriteExtent
        /// Nil for a tombstone.
        var entry: LayerEntry?

        /// A new time alone does not undo a concurrent change: caches touch the entries that they read.
        ///
        /// With equal stamps an entry wins: it is a directory that a merge has restored.
        func supersedes(_ other: Record) -> Bool {
            guard changed == other.changed else { return changed > other.changed }
            return stamp == other.stamp ? entry != nil && other.entry == nil : stamp > other.stamp
        }
    }

    /// The writes that the replica contains.
    package private(set) var vector = VersionVector()
    /// The source files of the steps that wrote last.
    package var sources = SourceHistory()
    private var records: [[UInt8]: Record] = [:]

    package init() {}

    /// The live entries, sorted by path.
    package var entries: [LayerEntry] {
        records.values.compactMap(\.entry).sorted { $0.path.lexicographicallyPrecedes($1.path) }
    }

    /// Records the differences between a scan of the replica's directory and the replica.
    ///
    /// `paths` are those that the scan covered, if not all. `unfinished` are those that a running step may have been
    /// writing when they were first recorded. `read` returns the content of a small file of the tree. Returns false if
    /// there are no differences, unless `always` is set.
    package mutating func record(
        _ tree: LayerManifest, only paths: Set<[UInt8]>? = nil, at stamp: WriteStamp, always: Bool = false,
        unfinished: Set<[UInt8]> = [], read: (LayerEntry) -> [UInt8]? = { _ in nil }
    ) -> Bool {
        var updates: [[UInt8]: Record] = [:]
        var isContentAddressed: Bool?
        func isIndependent(_ file: LayerEntry) -> Bool {
            if CacheEntryName.isEntry(file.path) { return true }
            isContentAddressed =
                isContentAddressed
                ?? (tree.entries.contains(where: Self.isCacheEntry)
                    || records.values.contains { $0.entry.map(Self.isCacheEntry) ?? false })
            guard isContentAddressed == true else { return false }
            if CacheEntryName.isScratch(file.path) { return true }
            if case .symlink = file.kind { return true }
            guard case .file(...CacheEntryName.counterBytesMax, _) = file.kind else { return false }
            return read(file).map(CacheEntryName.isCounter) ?? false
        }
        for entry in tree.entries {
            // A link's entry does not identify its content, so it changes with its target, which precedes it.
            let target = entry.linkTarget.flatMap { updates[$0] }
            let old = records[entry.path]
            guard old?.entry != entry || target != nil else { continue }
            var touched = old?.entry
            touched?.modified = entry.modified
            if let old, touched == entry, target?.changed != stamp {
                updates[entry.path] = Record(changed: old.changed, stamp: stamp, extent: old.extent, entry: entry)
                continue
            }
            var extent = WriteExtent.independent
            let kind = entry.linkTarget.flatMap { tree.entry(at: $0) }?.kind ?? entry.kind
            if entry.isDirectory {
                // An empty directory may be a lock. Others matter only through their content.
                if old?.entry?.isDirectory != true, !tree.hasChildren(entry.path) { extent = .path }
            } else if case .symlink = kind {
                if !isIndependent(entry) { extent = old?.entry == nil ? .path : .directory }
            } else if case .file(let size, let content) = kind, !isIndependent(entry) {
                extent = self.extent(of: content, size: size, after: old, isUnfinished: unfinished.contains(entry.path))
            }
            updates[entry.path] = Record(changed: stamp, stamp: stamp, extent: extent, entry: entry)
        }
        let covered = paths.map { Array($0) } ?? Array(records.keys)
        let deleted = covered.filter { tree.entry(at: $0) == nil && records[$0]?.entry != nil }
        let parents = Set(deleted.map(LayerEntry.parent))
        for path in deleted {
            let isTemporary = parents.contains(path) || unfinished.contains(path)
            let extent = isTemporary ? .independent : min(records[path]?.extent ?? .path, .path)
            updates[path] = Record(changed: stamp, stamp: stamp, extent: extent)
        }
        guard always || !updates.isEmpty else { return false }
        records.merge(updates) { $1 }
        vector.add(stamp)
        dropOldTombstones()
        return true
    }

    private static func isCacheEntry(_ entry: LayerEntry) -> Bool {
        !entry.isDirectory && CacheEntryName.isEntry(entry.path)
    }

    /// Returns the extent of a write that leaves a file with `content` where the record `old` was.
    private func extent(of content: ChunkedContent, size: Int64, after old: Record?, isUnfinished: Bool) -> WriteExtent
    {
        guard let old else { return .path }
        // Deleting a file and creating it again is a rewrite.
        guard let entry = old.entry else { return old.extent == .independent || size == 0 ? .path : .directory }
        guard
            case .file(let oldSize, let oldContent) = entry.linkTarget.flatMap({ records[$0]?.entry })?.kind
                ?? entry.kind
        else { return .path }
        let isCompleted = oldSize == 0 || (isUnfinished && size > oldSize)
        return oldContent == content || isCompleted ? max(old.extent, .path) : .directory
    }

    /// Deletes those of `paths` that may be locks: small files, links, and directories with nothing else in them.
    package mutating func removeLocks(among paths: Set<[UInt8]>, at stamp: WriteStamp) throws(ManifestError) -> Bool {
        let tree = try LayerManifest(entries: entries)
        let linked = Set(tree.entries.compactMap(\.linkTarget))
        let kept = tree.entriesWithParents { entry in
            if case .file(let size, _) = entry.kind, size > Self.lockBytesMax { return true }
            return !paths.contains(entry.path) || linked.contains(entry.path)
        }
        return record(try LayerManifest(entries: kept), at: stamp, unfinished: paths)
    }

    /// Adds the access mark of the writes that were just recorded.
    package mutating func add(_ mark: AccessMark) { vector.add(mark) }

    /// Returns the writes that a replica with the `other` vector has not seen.
    package func writes(unseenBy other: VersionVector) -> MountWrites {
        var found = MountWrites()
        for (path, record) in records where record.extent != .independent && !other.contains(record.changed) {
            var subtree = record.extent == .directory ? LayerEntry.parent(of: path) : path
            while record.entry == nil, !subtree.isEmpty, records[LayerEntry.parent(of: subtree)]?.entry == nil {
                subtree = LayerEntry.parent(of: subtree)
            }
            found.writes[path] = MountWrites.Write(
                stamp: record.changed, extent: record.extent, kind: record.entry?.kind,
                subtree: record.entry?.isDirectory == true ? nil : subtree)
        }
        return found
    }

    /// The paths that `old` lacks, except for the entries of content-addressed caches.
    package func paths(addedTo old: MountReplica) -> [[UInt8]] {
        records.compactMap { path, record in
            record.entry != nil && old.records[path]?.entry == nil && !CacheEntryName.isEntry(path) ? path : nil
        }
    }

    /// The entry at a path; nil if there is none.
    package subscript(path: [UInt8]) -> LayerEntry? { records[path]?.entry }

    /// Returns a replica that contains the writes of both.
    package func merging(_ other: MountReplica) -> MountReplica {
        var merged = self
        merged.vector = vector.merging(other.vector)
        merged.sources.merge(other.sources)
        var taken: Set<[UInt8]> = []
        for (path, record) in other.records where records[path].map(record.supersedes) ?? true {
            merged.records[path] = record
            taken.insert(path)
        }
        let deleted = forgottenDeletions(in: other) + other.forgottenDeletions(in: self)
        for path in deleted { merged.records[path]?.entry = nil }
        // For hard links whose target lost the merge: the path that now holds the content, by side and target.
        var promoted: [Bool: [[UInt8]: [UInt8]]] = [:]
        for entry in merged.entries {
            let isTaken = taken.contains(entry.path)
            let origin = isTaken ? other : self
            guard merged.restoreParents(of: entry.path, from: origin) else {
                merged.records[entry.path]?.entry = nil
                continue
            }
            guard case .hardlink(let target) = entry.kind, let file = origin.records[target]?.entry,
                merged.records[target]?.entry != file
            else { continue }
            if let name = promoted[isTaken]?[target] {
                merged.records[entry.path]?.entry?.kind = .hardlink(target: name)
            } else {
                merged.records[entry.path]?.entry?.kind = file.kind
                promoted[isTaken, default: [:]][target] = entry.path
            }
        }
        // These records have the stamps of the deleted writes, so as tombstones they would lose to them.
        for path in deleted where merged[path] == nil { merged.records[path] = nil }
        merged.dropOldTombstones()
        return merged
    }

    /// Returns the paths of `other` that this replica has seen and deleted, and whose tombstones it has dropped.
    private func forgottenDeletions(in other: MountReplica) -> [[UInt8]] {
        guard records.count >= Self.tombstonesMax else { return [] }
        return other.records.compactMap { records[$0] == nil && vector.hasSeen($1.changed) ? $0 : nil }
    }

    /// Restores the deleted parents of a surviving path.
    ///
    /// Returns false if a file has replaced one of them.
    private mutating func restoreParents(of path: [UInt8], from origin: MountReplica) -> Bool {
        var missing: [[UInt8]] = []
        var parent = path
        while !parent.isEmpty {
            parent = LayerEntry.parent(of: parent)
            guard let entry = records[parent]?.entry else {
                missing.append(parent)
                continue
            }
            guard entry.isDirectory else { return false }
            break
        }
        for directory in missing { records[directory]?.entry = origin.records[directory]?.entry }
        return true
    }

    private var tombstones: [(path: [UInt8], stamp: WriteStamp)] {
        records.compactMap { $1.entry == nil ? (path: $0, stamp: $1.stamp) : nil }
            .sorted { $0.stamp == $1.stamp ? $0.path.lexicographicallyPrecedes($1.path) : $0.stamp > $1.stamp }
    }

    private mutating func dropOldTombstones() {
        guard records.count > Self.tombstonesMax else { return }
        for tombstone in tombstones.dropFirst(Self.tombstonesMax) { records[tombstone.path] = nil }
    }

    // MARK: The index

    /// The state that a layer manifest cannot hold: the version vector, stamps, tombstones and sources.
    package var encodedIndex: [UInt8] {
        var writer = ByteWriter()
        writer.append(Self.format)
        vector.encode(to: &writer)
        sources.encode(to: &writer)
        let stamps = Set(records.values.map(\.stamp)).union(records.values.map(\.changed)).sorted()
        writer.appendVarint(stamps.count)
        for stamp in stamps { stamp.encode(to: &writer) }
        let numbers = Dictionary(uniqueKeysWithValues: zip(stamps, 0...))
        func append(_ path: [UInt8]) {
            guard let record = records[path] else { return }
            writer.appendVarint(numbers[record.stamp] ?? 0)
            writer.appendVarint(numbers[record.changed] ?? 0)
            writer.append(record.extent.rawValue)
        }
        for entry in entries { append(entry.path) }
        let tombstones = tombstones
        writer.appendVarint(tombstones.count)
        for (path, _) in tombstones {
            writer.appendBlock(path)
            append(path)
        }
        return writer.bytes
    }

    /// Reads a replica from the manifest of its layer and the content of the index file in it.
    ///
    /// - Throws: `CodecError` if the index is malformed or does not belong to the manifest.
    package init(_ manifest: LayerManifest, index: [UInt8]) throws(CodecError) {
        var reader = ByteReader(index)
        let format = try reader.read(UInt8.self)
        guard (1...Self.format).contains(format) else { throw .invalid(field: "format of a mount's index") }
        vector = try VersionVector(from: &reader)
        sources = try SourceHistory(from: &reader)
        var stamps: [WriteStamp] = []
        for _ in 0..<(try reader.readVarint("stamps", limit: index.count)) {
            stamps.append(try WriteStamp(from: &reader))
        }
        func read(_ entry: LayerEntry?) throws(CodecError) -> Record {
            let stamp = stamps[try reader.readVarint("stamp", limit: stamps.count - 1)]
            // Format 1 has one stamp per path, and its writes were merged path by path.
            guard format > 1 else { return Record(changed: stamp, stamp: stamp, extent: .independent, entry: entry) }
            let changed = stamps[try reader.readVarint("stamp", limit: stamps.count - 1)]
            guard let extent = WriteExtent(rawValue: try reader.read()) else { throw .invalid(field: "extent") }
            return Record(changed: changed, stamp: stamp, extent: extent, entry: entry)
        }
        for entry in manifest.entries where entry.path != Self.indexName { records[entry.path] = try read(entry) }
        for _ in 0..<(try reader.readVarint("tombstones", limit: Self.tombstonesMax)) {
            let path = try reader.readBlock("path", limit: LayerManifest.pathBytesMax)
            guard !path.isEmpty, records[path] == nil else { throw .invalid(field: "tombstone") }
            records[path] = try read(nil)
        }
        try reader.finish()
    }
}

extension LayerEntry {
    /// The path of the file that a hard link names; nil for other entries.
    package var linkTarget: [UInt8]? {
        if case .hardlink(let target) = kind { target } else { nil }
    }

    /// The path of the directory that contains `path`; empty for the root and its children.
    package static func parent(of path: [UInt8]) -> [UInt8] {
        Array(path[..<(path.lastIndex(of: UInt8(ascii: "/")) ?? 0)])
    }
}

extension LayerManifest {
    /// Whether there is an entry below the directory at `path`.
    func hasChildren(_ path: [UInt8]) -> Bool {
        guard !path.isEmpty else { return entries.contains { !$0.path.isEmpty } }
        let prefix = path + [UInt8(ascii: "/")]
        return entries[lowerBound(of: prefix)...].first?.path.starts(with: prefix) ?? false
    }

    /// The entries that `isSelected` selects, and the directories above them, in order.
    package func entriesWithParents(where isSelected: (LayerEntry) -> Bool) -> [LayerEntry] {
        var parents: Set<[UInt8]> = []
        var selected: [LayerEntry] = []
        for entry in entries.reversed() where isSelected(entry) || parents.contains(entry.path) {
            parents.insert(LayerEntry.parent(of: entry.path))
            selected.append(entry)
        }
        return selected.reversed()
    }
}
