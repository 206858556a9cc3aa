internal import ClusterModel
package import OCI
internal import Synchronization

/// The file tree that a sequence of layers forms, as overlayfs presents it.
///
/// The tree is persistent: `applying` shares all unchanged nodes with the original.
package struct MergedTree: Sendable {
    /// One entry of the tree.
    package final class Node: Sendable {
        /// The layer entry, which may be a hard link.
        package let entry: LayerEntry
        /// The kind of the content; for a hard link, that of its target.
        package let kind: LayerEntry.Kind
        /// The layer that contains `entry`; nil for a root that no layer lists.
        package let layer: Digest?
        /// The children, sorted bytewise by name; empty unless this is a directory.
        package let children: [Child]
        /// The cached content digest of the subtree.
        let contentDigest = Mutex<Digest?>(nil)

        init(entry: LayerEntry, kind: LayerEntry.Kind, layer: Digest?, children: [Child] = []) {
            self.entry = entry
            self.kind = kind
            self.layer = layer
            self.children = children
        }

        /// Finds a child by binary search.
        package func child(_ name: some RandomAccessCollection<UInt8>) -> Node? {
            let low = children.partitioningIndex { !$0.name.lexicographicallyPrecedes(name) }
            return low < children.count && children[low].name.elementsEqual(name) ? children[low].node : nil
        }

        package var isDirectory: Bool {
            if case .directory = kind { true } else { false }
        }
    }

    package struct Child: Sendable {
        package let name: [UInt8]
        package let node: Node
    }

    package let root: Node

    /// Creates a tree with an empty root directory, mode 0755 and owned by root.
    package init() {
        let entry = LayerEntry(path: [], mode: 0o755, kind: .directory(isOpaque: false))
        root = Node(entry: entry, kind: entry.kind, layer: nil)
    }

    private init(root: Node) { self.root = root }

    /// Creates the tree of `layers`, lowest first.
    package init(layers: [LayerManifest]) {
        self = layers.reduce(MergedTree()) { $0.applying($1) }
    }

    /// Returns the tree with one more layer on top.
    package func applying(_ layer: LayerManifest) -> MergedTree {
        var children: ChildIndex = [:]
        for (position, entry) in layer.entries.enumerated() where !entry.path.isEmpty {
            let parent = entry.path[..<(entry.path.lastIndex(of: UInt8(ascii: "/")) ?? 0)]
            children[parent, default: []].append(position)
        }
        let listed = layer.entries.first.flatMap { $0.path.isEmpty ? $0 : nil }
        return MergedTree(
            root: Self.merge(listed ?? root.entry, isFromLayer: listed != nil, over: root, layer, children))
    }

    /// The indices of a layer's entries by the path of their directory, in name order.
    private typealias ChildIndex = [ArraySlice<UInt8>: [Int]]

    /// Merges a layer's directory over the lower node, which may be absent or not a directory.
    private static func merge(
        _ entry: LayerEntry, isFromLayer: Bool, over below: Node?, _ layer: LayerManifest, _ index: ChildIndex
    ) -> Node {
        let kept = entry.kind == .directory(isOpaque: true) ? [] : below?.children ?? []
        let children = index[entry.path[...]] ?? []
        let nameStart = entry.path.isEmpty ? 0 : entry.path.count + 1
        var plain = entry
        plain.kind = .directory(isOpaque: false)
        var merged: [Child] = []
        merged.reserveCapacity(kept.count + children.count)
        var old = 0
        for child in children {
            let upper = layer.entries[child]
            let name = [UInt8](upper.path[nameStart...])
            while old < kept.count, kept[old].name.lexicographicallyPrecedes(name) {
                merged.append(kept[old])
                old += 1
            }
            var lower: Node?
            if old < kept.count, kept[old].name == name {
                lower = kept[old].node
                old += 1
            }
            if upper.isWhiteout { continue }
            let node =
                upper.isDirectory
                ? merge(upper, isFromLayer: true, over: lower, layer, index)
                : Node(entry: upper, kind: layer.contentKind(of: upper), layer: layer.id)
            merged.append(Child(name: name, node: node))
        }
        merged += kept[old...]
        return Node(entry: plain, kind: plain.kind, layer: isFromLayer ? layer.id : below?.layer, children: merged)
    }
}

extension LayerManifest {
    /// The kind of an entry's content; for a hard link, that of its target.
    fileprivate func contentKind(of entry: LayerEntry) -> LayerEntry.Kind {
        guard case .hardlink(let target) = entry.kind else { return entry.kind }
        return self.entry(at: target)?.kind ?? entry.kind
    }
}
