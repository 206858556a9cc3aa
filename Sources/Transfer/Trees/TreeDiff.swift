/// The layer that turns one tree into another.
package struct TreeDiff: Sendable {
    package private(set) var entries: [LayerEntry] = []
    /// The inode of each file of `entries` in the upper tree, by path.
    private var inodes: [[UInt8]: MergedTree.Inode] = [:]

    /// Compares two trees.
    ///
    /// As in BuildKit, modification times are compared for everything but directories.
    package init(from lower: MergedTree, to upper: MergedTree) {
        compareChildren(lower.root, upper.root, at: [])
        let (old, new) = (lower.root.entry, upper.root.entry)
        if Self.metadata(old) != Self.metadata(new) { entries.append(new.at([])) }
        entries.linkFiles(by: inodes)
    }

    private mutating func compareChildren(_ lower: MergedTree.Node?, _ upper: MergedTree.Node, at path: [UInt8]) {
        let old = lower?.isDirectory == true ? lower?.children ?? [] : []
        var index = 0
        for child in upper.children {
            while index < old.count, old[index].name.lexicographicallyPrecedes(child.name) {
                entries.append(.whiteout(Self.join(path, old[index].name)))
                index += 1
            }
            var before: MergedTree.Node?
            if index < old.count, old[index].name == child.name {
                before = old[index].node
                index += 1
            }
            compare(before, child.node, at: Self.join(path, child.name))
        }
        for gone in old[index...] { entries.append(.whiteout(Self.join(path, gone.name))) }
    }

    private mutating func compare(_ lower: MergedTree.Node?, _ upper: MergedTree.Node, at path: [UInt8]) {
        // Both trees share this node, so nothing below it can differ.
        if let lower, lower.isSame(as: upper) { return }
        if upper.isDirectory {
            let position = entries.count
            compareChildren(lower, upper, at: path)
            let isSame =
                lower?.isDirectory == true && lower.map { Self.metadata($0.entry) } == Self.metadata(upper.entry)
            if !isSame || entries.count > position { entries.insert(upper.entry.at(path), at: position) }
            return
        }
        if let lower, lower.kind == upper.kind, lower.entry.modified == upper.entry.modified,
            Self.metadata(lower.entry) == Self.metadata(upper.entry)
        {
            return
        }
        inodes[path] = upper.inode
        entries.append(upper.resolvedEntry.at(path))
    }

    private static func join(_ path: [UInt8], _ name: [UInt8]) -> [UInt8] {
        path.isEmpty ? name : path + [UInt8(ascii: "/")] + name
    }

    /// Returns only the mode, owner and extended attributes of an entry, for comparison.
    private static func metadata(_ entry: LayerEntry) -> LayerEntry {
        LayerEntry(
            path: [], mode: entry.mode, uid: entry.uid, gid: entry.gid, attributes: entry.attributes, kind: .fifo)
    }
}

extension LayerEntry {
    fileprivate func at(_ path: [UInt8]) -> LayerEntry {
        var copy = self
        copy.path = path
        return copy
    }
}
