/// Says one by one what a layer's opaque directories delete.
///
/// An opaque mark hides whatever is below, also what the layer never saw, once the layer is put on another tree (merge
/// and diff in LLB, rebased images). BuildKit's own layers have no such marks either.
package enum ExplicitWhiteouts {
    /// The entries with plain directories only, then a whiteout for each name of `lower` that an opaque one hid.
    package static func of(_ entries: [LayerEntry], over lower: MergedTree) -> [LayerEntry] {
        guard entries.contains(where: { $0.kind == .directory(isOpaque: true) }) else { return entries }
        var result = entries
        var indices: [[UInt8]: Int] = [:]
        for (index, entry) in entries.enumerated() { indices[entry.path] = index }
        var pending: [(path: [UInt8], below: MergedTree.Node)] = []
        for (index, entry) in entries.enumerated() where entry.kind == .directory(isOpaque: true) {
            result[index].kind = .directory(isOpaque: false)
            if let below = lower.node(at: entry.path), below.isDirectory { pending.append((entry.path, below)) }
        }
        var seen: Set<[UInt8]> = []
        while let (path, below) = pending.popLast() {
            // One opaque directory may be in another.
            guard seen.insert(path).inserted else { continue }
            for child in below.children {
                let childPath = path.isEmpty ? child.name : path + [UInt8(ascii: "/")] + child.name
                guard let index = indices[childPath] else {
                    result.append(.whiteout(childPath))
                    continue
                }
                // Made anew too: what was in it is gone with its parent.
                if entries[index].isDirectory, child.node.isDirectory { pending.append((childPath, child.node)) }
            }
        }
        return result
    }
}

extension MergedTree {
    /// What is at a path of raw components; no link is followed.
    package func node(at path: [UInt8]) -> Node? {
        var node = root
        for name in path.split(separator: UInt8(ascii: "/")) {
            guard let child = node.child(name) else { return nil }
            node = child
        }
        return node
    }
}
