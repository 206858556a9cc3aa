package import Transfer

/// The directories of a copy whose contents are taken from the source's manifests instead of a walk of its files.
///
/// A directory qualifies only if a file system stores everything in it exactly as listed, so that the layer equals the
/// scan of an ordinary copy.
package struct DirectoryCopyPlan: Sendable {
    /// Everything below the added directories.
    package private(set) var entries: [LayerEntry] = []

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
            if let target = entry.linkTarget { exclude(target) }
        }
    }

    /// Adds the contents of the directory `source`, which is at or below the copied path, unless it does not qualify.
    ///
    /// `target` must be a new directory without extended attributes, and must stay empty until the commit. Paths are
    /// relative to the root and contain no symbolic links. `isCopied` selects the entries; it gets their paths below
    /// `source`, each with a leading slash.
    package mutating func add(
        _ source: [UInt8], as target: [UInt8], isCopied: (MergedTree.Node, ArraySlice<UInt8>) throws -> Bool
    ) rethrows -> Bool {
        guard !excluded.contains(source), let node = tree.node(at: source), node.isDirectory else { return false }
        var pending = [(node: node, path: target)]
        while let directory = pending.popLast() {
            let prefix = directory.path + [UInt8(ascii: "/")]
            for child in directory.node.children {
                let path = prefix + child.name
                guard try isCopied(child.node, path[target.count...]) else { continue }
                var entry = child.node.entry.at(path)
                change(&entry)
                entries.append(entry)
                if child.node.isDirectory { pending.append((child.node, path)) }
            }
        }
        return true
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
