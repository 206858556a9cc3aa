internal import ClusterModel
package import OCI
internal import Synchronization

/// The file tree that a sequence of layers forms, as overlayfs presents it.
///
/// The tree is persistent: `applying` shares all unchanged directories with the original. Nodes refer to the entries of
/// the manifests, and each layer adds only a few arrays. An object per file would take several times the memory, and
/// would fragment the heap as trees come and go.
package struct MergedTree: Sendable {
    /// One entry of the tree.
    package struct Node: Sendable {
        /// The layer that contains the entry; nil for a root that no layer lists.
        fileprivate let source: Source?
        /// The table that has the children; nil for a file, and for a directory that is stored in its own table.
        fileprivate var table: Table?
        /// The index of the entry in `source`.
        fileprivate let position: Int32
        /// The index of the directory in `table`; negative for a file.
        fileprivate let directory: Int32

        /// The layer entry, which may be a hard link; a directory is never opaque.
        package var entry: LayerEntry {
            guard var entry = source?.manifest.entries[Int(position)] else {
                return LayerEntry(path: [], mode: 0o755, kind: .directory(isOpaque: false))
            }
            if isDirectory { entry.kind = .directory(isOpaque: false) }
            return entry
        }

        /// The kind of the content; for a hard link, that of its target.
        package var kind: LayerEntry.Kind {
            guard !isDirectory, let source else { return .directory(isOpaque: false) }
            let kind = source.manifest.entries[Int(position)].kind
            guard case .hardlink(let target) = kind else { return kind }
            return source.manifest.entry(at: target)?.kind ?? kind
        }

        /// The layer entry with the `kind` of its content, so never a hard link.
        package var resolvedEntry: LayerEntry {
            var entry = entry
            entry.kind = kind
            return entry
        }

        /// The layer that contains `entry`; nil for a root that no layer lists.
        package var layer: Digest? { source?.manifest.id }

        /// The identity that hard links share; nil for a directory.
        package var inode: Inode? {
            guard !isDirectory, let layer else { return nil }
            return Inode(layer: layer, path: entry.linkTarget ?? path)
        }

        package var isDirectory: Bool { directory >= 0 }

        /// The children, sorted bytewise by name; empty unless this is a directory.
        ///
        /// Each access creates the list.
        package var children: [Child] {
            let nameStart = nameStart
            return storedChildren.map { Child(name: Array($0.path[nameStart...]), node: resolving($0)) }
        }

        /// Finds a child by binary search.
        package func child(_ name: some RandomAccessCollection<UInt8>) -> Node? {
            // Calls from other targets are not specialized, and a copy is cheaper than generic comparisons.
            child(named: Array(name))
        }

        /// Whether both are the same node of related trees, so that nothing below them can differ.
        func isSame(as other: Node) -> Bool {
            source === other.source && position == other.position && table === other.table
        }

        /// The content digest of a directory's subtree, once it is set; always nil for a file.
        var cachedDigest: Digest? {
            get { table?.digests.withLock { $0[Int(directory)] } }
            nonmutating set { table?.digests.withLock { $0[Int(directory)] = newValue } }
        }

        fileprivate var path: [UInt8] { source?.manifest.entries[Int(position)].path ?? [] }

        /// The offset of the name in a child's path.
        private var nameStart: Int { path.isEmpty ? 0 : path.count + 1 }

        /// The children as they are stored, before `resolving`.
        fileprivate var storedChildren: ArraySlice<Node> {
            table.map { $0.children[$0.directories[Int(directory)]] } ?? []
        }

        /// Returns one of `storedChildren` with its table, which cannot refer to itself without a reference cycle.
        fileprivate func resolving(_ child: Node) -> Node {
            var child = child
            if child.isDirectory, child.table == nil { child.table = table }
            return child
        }

        private func child(named name: [UInt8]) -> Node? {
            let (children, nameStart) = (storedChildren, nameStart)
            let low = children.partitioningIndex { !$0.path[nameStart...].lexicographicallyPrecedes(name) }
            guard low < children.endIndex, children[low].path[nameStart...].elementsEqual(name) else { return nil }
            return resolving(children[low])
        }
    }

    /// The identity of a regular file, which its hard links share.
    package struct Inode: Sendable, Hashable {
        fileprivate let layer: Digest
        fileprivate let path: [UInt8]
    }

    package struct Child: Sendable {
        package let name: [UInt8]
        package let node: Node
    }

    /// A layer's manifest, which its nodes share.
    fileprivate final class Source: Sendable {
        let manifest: LayerManifest

        init(_ manifest: LayerManifest) { self.manifest = manifest }
    }

    /// The contents of the directories that one layer lists, after merging them with the lower layers.
    fileprivate final class Table: Sendable {
        /// Each directory's range in `children`.
        let directories: [Range<Int>]
        let children: [Node]
        /// The cached content digest of each directory.
        let digests: Mutex<[Digest?]>

        init(directories: [Range<Int>], children: [Node]) {
            self.directories = directories
            self.children = children
            digests = Mutex(Array(repeating: nil, count: directories.count))
        }
    }

    /// Builds the table of one layer.
    private struct TableBuilder {
        let source: Source
        private(set) var directories: [Range<Int>] = []
        private(set) var children: [Node] = []
        /// The indices of the layer's entries by the path of their directory, in name order.
        private var index: [ArraySlice<UInt8>: [Int]] = [:]

        init(_ layer: LayerManifest) {
            source = Source(layer)
            children.reserveCapacity(layer.entries.count)
            for (position, entry) in layer.entries.enumerated() where !entry.path.isEmpty {
                let parent = entry.path[..<(entry.path.lastIndex(of: UInt8(ascii: "/")) ?? 0)]
                index[parent, default: []].append(position)
            }
        }

        /// Merges a directory of the layer over the lower node, which may be absent or not a directory.
        ///
        /// Returns the directory's index in the table.
        mutating func merge(_ entry: LayerEntry, over below: Node?) -> Int32 {
            let visible = entry.kind == .directory(isOpaque: true) ? nil : below
            var kept = ArraySlice(visible.map { $0.storedChildren.map($0.resolving) } ?? [])
            var merged: [Node] = []
            for position in index[entry.path[...]] ?? [] {
                let upper = source.manifest.entries[position]
                while kept.first?.path.lexicographicallyPrecedes(upper.path) == true {
                    merged.append(kept.removeFirst())
                }
                let lower = kept.first?.path == upper.path ? kept.removeFirst() : nil
                if upper.isWhiteout { continue }
                let directory = upper.isDirectory ? merge(upper, over: lower) : -1
                merged.append(Node(source: source, position: Int32(position), directory: directory))
            }
            let start = children.count
            children += merged
            children += kept
            directories.append(start..<children.count)
            return Int32(directories.count - 1)
        }
    }

    package let root: Node

    /// Creates a tree with an empty root directory, mode 0755 and owned by root.
    package init() {
        root = Node(source: nil, table: Table(directories: [0..<0], children: []), position: 0, directory: 0)
    }

    private init(root: Node) { self.root = root }

    /// Creates the tree of `layers`, lowest first.
    package init(layers: [LayerManifest]) {
        self = layers.reduce(MergedTree()) { $0.applying($1) }
    }

    /// Returns the tree with one more layer on top.
    package func applying(_ layer: LayerManifest) -> MergedTree {
        var builder = TableBuilder(layer)
        let listed = layer.entries.first.flatMap { $0.path.isEmpty ? $0 : nil }
        let directory = builder.merge(listed ?? root.entry, over: root)
        let table = Table(directories: builder.directories, children: builder.children)
        let source = listed == nil ? root.source : builder.source
        return MergedTree(root: Node(source: source, table: table, position: 0, directory: directory))
    }
}
