package import ClusterModel

/// The state of one replica of a cache mount: a last-writer-wins map from paths to entries, with tombstones.
///
/// All changes of one snapshot have one stamp, so of two concurrent snapshots the same one wins on every path that both
/// changed. The live entries always form a valid tree. See docs/dev/decisions/002-cache-mounts.md.
package struct MountReplica: Sendable {
    /// The file in the root of a snapshot's layer that holds `encodedIndex`; steps never see it.
    package static let indexName = Array(".peerbuild-mount-index".utf8)
    /// The number of deletions kept, about 10 MB of paths.
    ///
    /// A replica that missed an older one restores the file.
    static let tombstonesMax = 100_000
    private static let format: UInt8 = 1

    private struct Record: Sendable {
        var stamp: WriteStamp
        /// Nil for a tombstone.
        var entry: LayerEntry?

        /// With equal stamps an entry wins: it is a directory that a merge has restored.
        func supersedes(_ other: Record) -> Bool {
            stamp == other.stamp ? entry != nil && other.entry == nil : stamp > other.stamp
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
    /// `paths` are those that the scan covered, if not all. Returns false if there are no differences, unless `always`
    /// is set.
    package mutating func record(
        _ tree: LayerManifest, only paths: Set<[UInt8]>? = nil, at stamp: WriteStamp, always: Bool = false
    ) -> Bool {
        var changed: Set<[UInt8]> = []
        for entry in tree.entries {
            var isChanged = records[entry.path]?.entry != entry
            // A link's entry does not identify its content, so it changes with its target, which precedes it.
            if case .hardlink(let target) = entry.kind, changed.contains(target) { isChanged = true }
            guard isChanged else { continue }
            changed.insert(entry.path)
            records[entry.path] = Record(stamp: stamp, entry: entry)
        }
        let covered = paths.map { Array($0) } ?? Array(records.keys)
        let deleted = covered.filter { tree.entry(at: $0) == nil && records[$0]?.entry != nil }
        for path in deleted { records[path] = Record(stamp: stamp) }
        guard always || !changed.isEmpty || !deleted.isEmpty else { return false }
        vector.add(stamp)
        dropOldTombstones()
        return true
    }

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
        merged.dropOldTombstones()
        return merged
    }

    /// Returns whether a file of `old` is missing here or has different content.
    package func replacesFiles(of old: MountReplica) -> Bool {
        old.records.contains { path, record in
            record.entry.map { !$0.isDirectory && records[path]?.entry?.kind != $0.kind } ?? false
        }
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
        let stamps = Set(records.values.map(\.stamp)).sorted()
        writer.appendVarint(stamps.count)
        for stamp in stamps { stamp.encode(to: &writer) }
        let numbers = Dictionary(uniqueKeysWithValues: zip(stamps, 0...))
        for entry in entries { writer.appendVarint(records[entry.path].flatMap { numbers[$0.stamp] } ?? 0) }
        let tombstones = tombstones
        writer.appendVarint(tombstones.count)
        for (path, stamp) in tombstones {
            writer.appendBlock(path)
            writer.appendVarint(numbers[stamp] ?? 0)
        }
        return writer.bytes
    }

    /// Reads a replica from the manifest of its layer and the content of the index file in it.
    ///
    /// - Throws: `CodecError` if the index is malformed or does not belong to the manifest.
    package init(_ manifest: LayerManifest, index: [UInt8]) throws(CodecError) {
        var reader = ByteReader(index)
        guard try reader.read(UInt8.self) == Self.format else { throw .invalid(field: "format of a mount's index") }
        vector = try VersionVector(from: &reader)
        sources = try SourceHistory(from: &reader)
        var stamps: [WriteStamp] = []
        for _ in 0..<(try reader.readVarint("stamps", limit: index.count)) {
            stamps.append(try WriteStamp(from: &reader))
        }
        for entry in manifest.entries where entry.path != Self.indexName {
            let number = try reader.readVarint("stamp", limit: stamps.count - 1)
            records[entry.path] = Record(stamp: stamps[number], entry: entry)
        }
        for _ in 0..<(try reader.readVarint("tombstones", limit: Self.tombstonesMax)) {
            let path = try reader.readBlock("path", limit: LayerManifest.pathBytesMax)
            let number = try reader.readVarint("stamp", limit: stamps.count - 1)
            guard !path.isEmpty, records[path] == nil else { throw .invalid(field: "tombstone") }
            records[path] = Record(stamp: stamps[number])
        }
        try reader.finish()
    }
}

extension LayerEntry {
    /// The path of the directory that contains `path`; empty for the root and its children.
    package static func parent(of path: [UInt8]) -> [UInt8] {
        Array(path[..<(path.lastIndex(of: UInt8(ascii: "/")) ?? 0)])
    }
}

extension LayerManifest {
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
