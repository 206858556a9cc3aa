/// Replaces a layer's opaque directories with individual whiteouts.
///
/// When a layer is applied to a different base (LLB merge and diff, rebased images), an opaque directory also hides
/// files that the layer never deleted. BuildKit's own layers have no opaque directories either.
package enum ExplicitWhiteouts {
    /// Returns the entries without opaque marks, followed by a whiteout for each entry of `lower` that a mark hid.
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
            // Opaque directories can be nested.
            guard seen.insert(path).inserted else { continue }
            for child in below.children {
                let childPath = LayerEntry.path(of: child.name, in: path)
                guard let index = indices[childPath] else {
                    result.append(.whiteout(childPath))
                    continue
                }
                // A recreated subdirectory also lost its old contents.
                if entries[index].isDirectory, child.node.isDirectory { pending.append((childPath, child.node)) }
            }
        }
        return result
    }
}

extension MergedTree {
    /// Returns the node at a raw path, without following symbolic links.
    package func node(at path: [UInt8]) -> Node? {
        var node = root
        for name in path.split(separator: UInt8(ascii: "/")) {
            guard let child = node.child(name) else { return nil }
            node = child
        }
        return node
    }
}
