internal import PathPatterns

/// The paths of a tree that an operation needs in order to read what its selectors select.
///
/// If each layer is reduced to these paths and the whiteouts in these directories, the selected content stays the same
/// and no deleted file reappears. This also holds if only some of the layers are reduced.
package struct TreeFootprint: Sendable {
    /// Paths that are needed with all their descendants.
    ///
    /// They are relative to the root, with symbolic links resolved.
    private var subtrees: Set<[UInt8]> = []
    /// Paths that are needed without their descendants: ancestors of needed paths, listed directories and single
    /// entries.
    private var ancestors: Set<[UInt8]> = [[]]

    /// Computes the footprint of `selectors` in the tree of `layers`, lowest layer first.
    ///
    /// Returns nil if the whole tree is needed.
    /// - Throws: `TreeError.notFound` if a selected path does not exist, or another `TreeError`.
    package init?(of selectors: [ContentSelection], in layers: [LayerManifest]) throws(TreeError) {
        let tree = MergedTree(layers: layers)
        for selector in selectors {
            guard try insert(selector, in: tree, of: layers) else { return nil }
        }
        addLinkTargets(in: layers)
    }

    /// Returns whether a layer entry is needed.
    package func includes(_ entry: LayerEntry) -> Bool {
        if includes(path: entry.path) { return true }
        // Keep the whiteouts in listed directories, so that deleted files do not reappear.
        return entry.isWhiteout && ancestors.contains(LayerEntry.parent(of: entry.path))
    }

    private func includes(path: [UInt8]) -> Bool {
        if ancestors.contains(path) || subtrees.contains(path) { return true }
        guard !subtrees.isEmpty else { return false }
        for (index, byte) in path.enumerated() where byte == UInt8(ascii: "/") {
            if subtrees.contains([UInt8](path[..<index])) { return true }
        }
        return false
    }

    // MARK: Construction

    /// Adds the paths that a selector needs.
    ///
    /// Returns false if it needs the whole tree.
    private mutating func insert(
        _ selector: ContentSelection, in tree: MergedTree, of layers: [LayerManifest]
    ) throws(TreeError) -> Bool {
        var visited: Set<[[UInt8]]>? = []
        defer { for path in visited ?? [] { insert(ancestor: path) } }
        let filter = try selector.filter()
        let paths =
            selector.isPattern
            ? try tree.matches(of: selector.path, visited: &visited).map(MergedTree.joined)
            : [Array(selector.path.utf8)]
        for required in selector.requiredPaths {
            _ = try tree.resolve(Array(required.utf8), followsLast: true, visited: &visited)
        }
        for path in paths {
            let found = try tree.resolve(path, followsLast: selector.followsSymlinks, visited: &visited)
            insert(ancestor: found.components)
            if let filter, found.node.isDirectory {
                insert(found.node, at: MergedTree.joined(found.components), "", filter, layers)
            } else {
                guard !found.components.isEmpty else { return false }
                subtrees.insert(MergedTree.joined(found.components))
            }
        }
        return true
    }

    /// Adds the entries that a filter selects in a directory, and the directories that it traverses.
    private mutating func insert(
        _ directory: MergedTree.Node, at path: [UInt8], _ relative: String, _ filter: CopyFilter,
        _ layers: [LayerManifest]
    ) {
        for child in directory.children {
            // Invalid UTF-8 is replaced for pattern matching only, as in the copy operation.
            let name = String(decoding: child.name, as: UTF8.self)
            let childRelative = relative.isEmpty ? name : relative + "/" + name
            let childPath = LayerEntry.path(of: child.name, in: path)
            guard filter.entersDirectory(childRelative) else { continue }
            if child.node.isDirectory {
                ancestors.insert(childPath)
                insert(child.node, at: childPath, childRelative, filter, layers)
            } else if filter.selects(childRelative)
                || layers.contains(where: { $0.entry(at: childPath)?.isDirectory == true })
            {
                // An unselected file is needed too if it hides a lower layer's directory that would be traversed.
                ancestors.insert(childPath)
            }
        }
    }

    /// Adds the targets of the needed hard links in all layers, repeating until nothing is added.
    private mutating func addLinkTargets(in layers: [LayerManifest]) {
        var isComplete = false
        while !isComplete {
            isComplete = true
            for layer in layers {
                for entry in layer.entries {
                    guard case .hardlink(let target) = entry.kind, includes(entry), !includes(path: target) else {
                        continue
                    }
                    insert(ancestor: MergedTree.components(target))
                    isComplete = false
                }
            }
        }
    }

    private mutating func insert(ancestor components: [[UInt8]]) {
        for last in components.indices { ancestors.insert(MergedTree.joined(Array(components[...last]))) }
    }
}
