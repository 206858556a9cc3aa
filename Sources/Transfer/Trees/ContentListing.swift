internal import GoFormats
internal import OCI
internal import PathPatterns

/// The paths in a selected part of a tree with their fingerprints, from which changed files can be found later.
///
/// It contains no file content. A directory whose entries exceed the size limit is listed with a single fingerprint.
package struct ContentListing: Sendable, Hashable {
    /// One difference between two listings; `path` is relative to the tree's root.
    package struct Change: Sendable, Hashable {
        package var path: String
        /// The rest of a sentence that begins with the path, such as `was added`.
        package var text: String
    }

    private enum Shape: UInt8 {
        case leaf
        /// A directory whose entries are listed.
        case open
        /// A directory whose entries are not listed.
        case closed
        /// An unselected directory that may contain selected entries.
        case ancestor
    }

    private struct Entry {
        var path: String
        /// The index of the parent directory; nil for a path that a selector names.
        var parent: Int?
        var shape: Shape
        /// The fingerprint of the subtree's content digest; empty for an open directory under patterns.
        var fingerprint: ArraySlice<UInt8>
        var mode: UInt64
        var owner: [UInt64]
    }

    private struct Visit {
        var name: [UInt8]
        /// The index of the parent directory plus 1, or 0 for none.
        var parent: Int
        var node: MergedTree.Node
        /// The patterns, and the path relative to the selected directory.
        var filter: (patterns: CopyFilter, path: String)?
    }

    private static let fingerprintBytes = 6
    /// The typical size of an entry, without its name.
    private static let entryBytes = 20
    private static let nameBytesMax = 1 << 16

    /// The encoded entries, with each directory before its contents.
    package let bytes: [UInt8]

    /// Wraps encoded entries.
    ///
    /// Corrupt data yields no changes.
    package init(bytes: [UInt8]) { self.bytes = bytes }

    /// Lists breadth-first up to about `bytesMax`.
    ///
    /// Returns nil if a path is missing or the selected paths alone exceed the limit.
    package init?(of tree: MergedTree, _ selectors: [ContentSelection], bytesMax: Int) {
        guard var queue = try? Self.roots(of: tree, selectors) else { return nil }
        var budget = bytesMax - queue.reduce(0) { $0 + $1.name.count + Self.entryBytes }
        guard budget >= 0 else { return nil }
        var writer = CanonicalWriter()
        var (next, count) = (0, 0)
        while next < queue.count {
            let visit = queue[next]
            next += 1
            let node = visit.node
            let cost = node.children.reduce(0) { $0 + $1.name.count + Self.entryBytes }
            guard let (shape, digest) = Self.classify(at: visit, opens: cost <= budget) else { continue }
            count += 1
            writer.append(counted: visit.name)
            writer.append(shape.rawValue)
            writer.append(counted: digest?.bytes.prefix(Self.fingerprintBytes) ?? [])
            writer.append(number: UInt64(visit.parent))
            writer.append(number: UInt64(node.entry.mode))
            writer.append(number: UInt64(node.entry.uid))
            writer.append(number: UInt64(node.entry.gid))
            guard shape == .open || shape == .ancestor else { continue }
            budget -= cost
            for child in node.children {
                let filter = visit.filter.map {
                    ($0.patterns, Self.joined($0.path, String(decoding: child.name, as: UTF8.self)))
                }
                queue.append(Visit(name: child.name, parent: count, node: child.node, filter: filter))
            }
        }
        bytes = writer.bytes
    }

    private static func roots(of tree: MergedTree, _ selectors: [ContentSelection]) throws(TreeError) -> [Visit] {
        var roots: [Visit] = []
        for selector in selectors {
            let patterns = try selector.filter()
            let paths =
                selector.isPattern
                ? try tree.matches(of: selector.path)
                : [GoPath.components(selector.path).filter { $0 != "." }.map { Array($0.utf8) }]
            for path in paths.map(MergedTree.joined) {
                let node = try tree.resolve(path, followsLast: selector.followsSymlinks).node
                let filter = node.isDirectory ? patterns.map { ($0, "") } : nil
                roots.append(Visit(name: path, parent: 0, node: node, filter: filter))
            }
        }
        return roots
    }

    /// Returns the shape and digest of an entry, or nil if the patterns exclude it.
    private static func classify(at visit: Visit, opens: Bool) -> (Shape, Digest?)? {
        let node = visit.node
        guard let (patterns, path) = visit.filter else {
            return (node.isDirectory ? (opens ? .open : .closed) : .leaf, MergedTree.digest(of: node))
        }
        let isSelected = path.isEmpty || patterns.selects(path)
        guard node.isDirectory else { return isSelected ? (.leaf, MergedTree.digest(of: node)) : nil }
        guard !opens else { return (isSelected ? .open : .ancestor, nil) }
        return MergedTree.filteredDigest(of: node, at: path, patterns).map { (.closed, $0) }
    }

    private static func joined(_ directory: String, _ name: String) -> String {
        directory.isEmpty ? name : directory + "/" + name
    }

    private func entries() throws(ManifestError) -> [Entry] {
        var reader = CanonicalReader(bytes)
        var entries: [Entry] = []
        while reader.remaining > 0 {
            let name = String(decoding: try reader.counted(atMost: Self.nameBytesMax), as: UTF8.self)
            let shape = Shape(rawValue: try reader.byte()) ?? .leaf
            let fingerprint = try reader.counted(atMost: Self.fingerprintBytes)
            let above = Int(try reader.number(atMost: UInt64(entries.count)))
            let path = above == 0 ? name : Self.joined(entries[above - 1].path, name)
            guard path.utf8.count <= Self.nameBytesMax else { throw .truncated(atByte: reader.position) }
            entries.append(
                Entry(
                    path: path, parent: above == 0 ? nil : above - 1, shape: shape, fingerprint: fingerprint[...],
                    mode: try reader.number(), owner: [try reader.number(), try reader.number()]))
        }
        return entries
    }

    /// Returns the changes sorted by path.
    ///
    /// An added or removed directory is reported without its contents.
    package func changes(since earlier: ContentListing) -> [Change] {
        guard self != earlier, let new = try? entries(), let old = try? earlier.entries() else { return [] }
        let newByPath = Dictionary(new.map { ($0.path, $0) }) { first, _ in first }
        let oldByPath = Dictionary(old.map { ($0.path, $0) }) { first, _ in first }
        var changes = Set(
            Self.missing(new, in: oldByPath, "was added") + Self.missing(old, in: newByPath, "was removed"))
        for entry in new {
            guard let text = oldByPath[entry.path].flatMap({ Self.difference($0, entry) }) else { continue }
            changes.insert(Change(path: Self.displayPath(entry), text: text))
        }
        return changes.sorted { ($0.path, $0.text) < ($1.path, $1.text) }
    }

    /// Returns the entries that the other listing lacks although it lists their directory.
    private static func missing(_ entries: [Entry], in other: [String: Entry], _ text: String) -> [Change] {
        // Whether the other listing would include the contents of each entry.
        var isComparable: [Bool] = []
        var changes: [Change] = []
        for entry in entries {
            let counts = entry.parent.map { isComparable[$0] } ?? true
            guard let same = other[entry.path] else {
                if counts, entry.shape != .ancestor { changes.append(Change(path: displayPath(entry), text: text)) }
                isComparable.append(counts && entry.shape == .ancestor)
                continue
            }
            isComparable.append(same.shape == .open || same.shape == .ancestor)
        }
        return changes
    }

    private static func difference(_ old: Entry, _ new: Entry) -> String? {
        guard (old.shape == .leaf) == (new.shape == .leaf) else {
            return new.shape == .leaf ? "is no longer a directory" : "became a directory"
        }
        guard old.shape != .ancestor, new.shape != .ancestor else { return nil }
        if old.mode != new.mode {
            return "changed its mode from \(String(old.mode, radix: 8)) to \(String(new.mode, radix: 8))"
        }
        if old.owner != new.owner { return "changed its owner" }
        guard old.fingerprint != new.fingerprint, !old.fingerprint.isEmpty, !new.fingerprint.isEmpty else { return nil }
        if new.shape == .leaf { return "changed" }
        return old.shape == .closed || new.shape == .closed ? "changed (too many files to list)" : nil
    }

    private static func displayPath(_ entry: Entry) -> String {
        entry.shape == .leaf ? entry.path : (entry.path.isEmpty ? "." : entry.path) + "/"
    }
}
