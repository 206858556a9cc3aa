internal import OCI
package import Transfer

/// The directories of a copy whose contents are taken from the source's manifests instead of a walk of its files.
///
/// A directory qualifies only if a file system stores everything in it exactly as listed, so that the layer equals the
/// scan of an ordinary copy.
package struct DirectoryCopyPlan: Sendable {
    /// An entry to create.
    struct Item: Sendable {
        let entry: LayerEntry
        let source: MergedTree.Node
    }

    /// Creating an entry takes about as long as writing this many bytes.
    private static let entryBytes: Int64 = 32 << 10

    /// The bytes whose writing takes as long as the copy; the copy takes less disk space than that.
    package private(set) var cost: Int64 = 0
    /// The added directories, which exist and are empty.
    private(set) var roots: [LayerEntry] = []
    /// Everything below them; parents precede their children, and siblings are adjacent.
    private(set) var items: [Item] = []

    private let tree: MergedTree
    private let change: @Sendable (inout LayerEntry) -> Void
    /// The source paths that do not qualify, with all their parents.
    private var excluded: Set<[UInt8]> = []

    /// Prepares the copy of `path` in `tree`; `change` sets the owner, mode and time of each copied entry.
    package init(copying path: [UInt8], in tree: MergedTree, change: @escaping @Sendable (inout LayerEntry) -> Void) {
        self.tree = tree
        self.change = change
        var pending = tree.node(at: path).map { [$0] } ?? []
        while let node = pending.popLast() {
            for child in node.children { pending.append(child.node) }
            var entry = node.entry
            change(&entry)
            guard !Self.isStoredExactly(entry) else { continue }
            exclude(entry.path)
            if case .hardlink(let target) = entry.kind { exclude(target) }
        }
    }

    /// Adds the contents of the directory `source`, which is at or below the copied path, unless it does not qualify.
    ///
    /// `target` must be a new directory without extended attributes, and must stay empty until the commit. Paths are
    /// relative to the root and contain no symbolic links.
    package mutating func add(_ source: [UInt8], as target: [UInt8]) -> Bool {
        guard !excluded.contains(source), let node = tree.node(at: source), node.isDirectory else { return false }
        roots.append(copy(of: node, at: target))
        var pending = [(node: node, path: target)]
        while let directory = pending.popLast() {
            let prefix = directory.path + [UInt8(ascii: "/")]
            for child in directory.node.children {
                let path = prefix + child.name
                items.append(Item(entry: copy(of: child.node, at: path), source: child.node))
                cost += Self.cost(of: items[items.count - 1].entry)
                if child.node.isDirectory { pending.append((child.node, path)) }
            }
        }
        return true
    }

    /// The layers that have the copied files.
    var sourceLayers: [Digest] { Set(items.lazy.filter { !$0.source.isDirectory }.compactMap(\.source.layer)).sorted() }

    static func cost(of entry: LayerEntry) -> Int64 {
        guard case .file(let size, _) = entry.kind else { return entryBytes }
        // The limit keeps sums of huge sparse files from overflowing.
        return entryBytes + min(size, 1 << 40)
    }

    private func copy(of node: MergedTree.Node, at path: [UInt8]) -> LayerEntry {
        var entry = node.entry
        entry.path = path
        change(&entry)
        return entry
    }

    private mutating func exclude(_ path: [UInt8]) {
        var path = path
        while excluded.insert(path).inserted { path = Array(split(path).parent) }
    }

    /// File systems clamp times and interpret attributes, and the owner -1 cannot be set.
    private static func isStoredExactly(_ entry: LayerEntry) -> Bool {
        switch entry.kind {
        case .directory, .file, .symlink:
            entry.attributes.isEmpty && entry.uid != .max && entry.gid != .max
                && (0..<Int64(Int32.max)).contains(entry.modified.seconds)
        default: false
        }
    }
}
