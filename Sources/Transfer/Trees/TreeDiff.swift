/// The layer that turns one tree into another.
package struct TreeDiff: Sendable {
    package private(set) var entries: [LayerEntry] = []
    /// The inode of each file of `entries` in the upper tree, by path.
    private var inodes: [[UInt8]: MergedTree.Inode] = [:]
    private var comparesDirectoryTimes = false
    /// The paths that count as changed, with their parents.
    private var rewritten: Set<[UInt8]> = []

    /// Compares two trees.
    ///
    /// As in BuildKit, modification times are compared for everything but directories.
    package init(from lower: MergedTree, to upper: MergedTree) { compare(lower, upper) }

    /// Compares two trees including the times of directories, and takes the paths in `rewriting` for changed.
    package init(exactlyFrom lower: MergedTree, to upper: MergedTree, rewriting: [[UInt8]]) {
        comparesDirectoryTimes = true
        rewritten = Self.parents(of: rewriting).union(rewriting)
        compare(lower, upper)
    }

    /// Returns all directories above some paths, including the root.
    package static func parents(of paths: [[UInt8]]) -> Set<[UInt8]> {
        var parents: Set<[UInt8]> = []
        for var path in paths {
            repeat { path = LayerEntry.parent(of: path) } while parents.insert(path).inserted && !path.isEmpty
        }
        return parents
    }

    private mutating func compare(_ lower: MergedTree, _ upper: MergedTree) {
        compareChildren(lower.root, upper.root, at: [])
        if !isSameDirectory(lower.root, upper.root) { entries.append(upper.root.entry.at([])) }
        entries.linkFiles(by: inodes)
    }

    private func isSameDirectory(_ lower: MergedTree.Node?, _ upper: MergedTree.Node) -> Bool {
        guard let lower, lower.isDirectory, Self.metadata(lower.entry) == Self.metadata(upper.entry) else {
            return false
        }
        return !comparesDirectoryTimes || lower.entry.modified == upper.entry.modified
    }

    private mutating func compareChildren(_ lower: MergedTree.Node?, _ upper: MergedTree.Node, at path: [UInt8]) {
        let old = lower?.isDirectory == true ? lower?.children ?? [] : []
        var index = 0
        for child in upper.children {
            while index < old.count, old[index].name.lexicographicallyPrecedes(child.name) {
                entries.append(.whiteout(LayerEntry.path(of: old[index].name, in: path)))
                index += 1
            }
            var before: MergedTree.Node?
            if index < old.count, old[index].name == child.name {
                before = old[index].node
                index += 1
            }
            compare(before, child.node, at: LayerEntry.path(of: child.name, in: path))
        }
        for gone in old[index...] { entries.append(.whiteout(LayerEntry.path(of: gone.name, in: path))) }
    }

    private mutating func compare(_ lower: MergedTree.Node?, _ upper: MergedTree.Node, at path: [UInt8]) {
        // Both trees share this node, so nothing below it can differ.
        let isRewritten = !rewritten.isEmpty && rewritten.contains(path)
        if let lower, !isRewritten, lower.isSame(as: upper) { return }
        if upper.isDirectory {
            let position = entries.count
            compareChildren(lower, upper, at: path)
            let isSame = isSameDirectory(lower, upper)
            if !isSame || entries.count > position { entries.insert(upper.entry.at(path), at: position) }
            return
        }
        if let lower, !isRewritten, lower.kind == upper.kind, lower.entry.modified == upper.entry.modified,
            Self.metadata(lower.entry) == Self.metadata(upper.entry)
        {
            return
        }
        inodes[path] = upper.inode
        entries.append(upper.resolvedEntry.at(path))
    }

    /// Returns only the mode, owner and extended attributes of an entry, for comparison.
    private static func metadata(_ entry: LayerEntry) -> LayerEntry {
        LayerEntry(
            path: [], mode: entry.mode, uid: entry.uid, gid: entry.gid, attributes: entry.attributes, kind: .fifo)
    }
}
