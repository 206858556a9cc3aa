package import Archive
internal import OCI
package import Transfer

/// The tree of an archive's entries, built in memory so that no entry name can reach the disk.
///
/// Symbolic links in an entry's parents are resolved as if the layer, on top of its lower chain, were the root file
/// system.
package struct ArchiveLayout {
    final class Inode {
        var entry: LayerEntry
        init(_ entry: LayerEntry) { self.entry = entry }
    }

    final class Node {
        /// Nil for a pure whiteout.
        var inode: Inode?
        var isWhiteout = false
        var isOpaque = false
        /// Whether the node is a symbolic link of a lower layer that was found while resolving a path.
        var isInherited = false
        var children: [[UInt8]: Node] = [:]
    }

    private static let whiteoutPrefix = Array(".wh.".utf8)
    private static let opaqueName = Array(".wh..wh..opq".utf8)
    private static let metadataPrefix = Array(".wh..wh.".utf8)

    private let root = Node()
    private let lower: MergedTree
    private let entriesMax: Int
    private let metadataBytesMax: Int
    /// The number of names and extended attributes in the tree.
    private var parts = 0
    private var metadataBytes = 0
    private var lastParent: (components: ArraySlice<[UInt8]>, node: Node, path: [UInt8])?
    /// Whether a hard link refers to a file of a lower layer.
    private(set) var linksLowerFiles = false

    /// Creates an empty layer on top of `lower`.
    ///
    /// `entriesMax` limits the names and extended attributes. `metadataBytesMax` limits the size of paths, link targets
    /// and attributes. Beyond either limit, no node could read the manifest.
    package init(
        over lower: MergedTree, entriesMax: Int = LayerManifest.entriesMax,
        metadataBytesMax: Int = LayerManifest.encodedBytesMax
    ) {
        self.lower = lower
        self.entriesMax = entriesMax
        self.metadataBytesMax = metadataBytesMax
    }

    /// Adds all entries of an archive.
    ///
    /// - Throws: `ArchiveError.entry` for an entry that a layer cannot have.
    package mutating func add(_ entries: ArchiveEntries) throws(ArchiveError) {
        for (member, content) in entries.members { try add(member, content: content) }
    }

    /// Adds one archive entry.
    ///
    /// `content` has the chunks of a file.
    ///
    /// - Throws: `ArchiveError.entry` for an entry that a layer cannot have.
    mutating func add(_ member: TarEntry, content: ChunkedContent?) throws(ArchiveError) {
        try countMetadata(of: member)
        let components = try components(member.name, of: member)
        guard let name = components.last else {
            guard member.kind == .directory else { throw refuse(member, "the root is no directory") }
            root.inode = Inode(entry(member, .directory(isOpaque: false)))
            return
        }
        let (parent, path) = try parent(components.dropLast(), of: member)
        let nameStart: Int = path.isEmpty ? 0 : path.count + 1
        if name == Self.opaqueName {
            parent.isOpaque = true
            return
        }
        // Metadata of AUFS, which originated these names; it does not affect the tree.
        if name.starts(with: Self.metadataPrefix) { return }
        if name.starts(with: Self.whiteoutPrefix) {
            let target = Array(name.dropFirst(Self.whiteoutPrefix.count))
            if let why = LayerManifest.validationError(inName: target[...]) { throw refuse(member, why) }
            try child(target, of: parent, at: nameStart + target.count, for: member).isWhiteout = true
            return
        }
        let node = try child(name, of: parent, at: nameStart + name.count, for: member)
        let kind: LayerEntry.Kind
        switch member.kind {
        case .directory: kind = .directory(isOpaque: false)
        case .file:
            guard let content else { preconditionFailure("a file's content is read before it is added") }
            kind = .file(size: member.size, content: content)
        case .symlink: kind = .symlink(target: member.linkName)
        case .characterDevice: kind = .characterDevice(major: member.major, minor: member.minor)
        case .blockDevice: kind = .blockDevice(major: member.major, minor: member.minor)
        case .fifo: kind = .fifo
        case .hardlink:
            node.inode = try linked(member)
            node.children = [:]
            return
        }
        if member.kind != .directory {
            node.children = [:]
            node.isOpaque = false
        }
        node.inode = Inode(entry(member, kind))
    }

    /// Returns the child `name`, creating it if necessary; its path has `pathBytes` bytes.
    private mutating func child(
        _ name: [UInt8], of parent: Node, at pathBytes: Int, for member: TarEntry
    ) throws(ArchiveError) -> Node {
        if let known = parent.children[name] { return known }
        // Symbolic links can lead deeper than any entry's name, and a chain of nodes is deallocated recursively.
        guard pathBytes <= LayerManifest.pathBytesMax else { throw refuse(member, "its path is too long") }
        // A single entry's name can create two thousand directories.
        try count(1, bytes: pathBytes, for: member)
        let node = Node()
        parent.children[name] = node
        return node
    }

    /// Counts an entry's link target and attributes against the limits, before any of them is stored.
    private mutating func countMetadata(of member: TarEntry) throws(ArchiveError) {
        var bytes = 0
        if member.kind == .symlink {
            guard member.linkName.count <= LayerManifest.pathBytesMax else {
                throw refuse(member, "its link target is too long")
            }
            bytes = member.linkName.count
        }
        guard member.attributes.count <= LayerManifest.attributesMax else {
            throw refuse(member, "it has too many extended attributes")
        }
        for attribute in member.attributes { bytes += attribute.name.count + attribute.value.count }
        try count(member.attributes.count, bytes: bytes, for: member)
    }

    private mutating func count(_ more: Int, bytes: Int, for member: TarEntry) throws(ArchiveError) {
        parts += more
        metadataBytes += bytes
        guard parts <= entriesMax else { throw refuse(member, "there are too many entries") }
        guard metadataBytes <= metadataBytesMax else {
            throw refuse(member, "the layer's paths, links and attributes have more than \(metadataBytesMax) bytes")
        }
    }

    private func refuse(_ member: TarEntry, _ why: String) -> ArchiveError {
        .entry(name: String(decoding: member.name, as: UTF8.self), why)
    }

    private func components(_ path: [UInt8], of member: TarEntry) throws(ArchiveError) -> [[UInt8]] {
        guard path.count <= LayerManifest.pathBytesMax else { throw refuse(member, "its path is too long") }
        var components: [[UInt8]] = []
        for part in path.split(separator: UInt8(ascii: "/")) where !part.elementsEqual([UInt8(ascii: ".")]) {
            if let why = LayerManifest.validationError(inName: part) { throw refuse(member, why) }
            components.append(Array(part))
        }
        return components
    }

    private func entry(_ member: TarEntry, _ kind: LayerEntry.Kind) -> LayerEntry {
        var entry = LayerEntry(
            path: [], mode: member.mode, uid: member.uid, gid: member.gid, modified: member.modified, kind: kind)
        if case .symlink = kind { entry.mode = 0o777 }
        // overlayfs attributes could redirect or hide the content of other layers.
        entry.attributes = member.attributes.filter { !$0.name.starts(with: LayerManifest.overlayAttributePrefix) }
            .sorted()
        switch kind {
        case .file, .directory: break
        // Linux allows no user attributes on other file types (xattr(7)), and containerd skips them.
        default: entry.attributes.removeAll { $0.name.starts(with: Array("user.".utf8)) }
        }
        return entry
    }

    /// Applies the owner, mode, time and attributes of a hard link's header to its inode.
    ///
    /// containerd, Docker and podman do the same. Attributes that the header lacks are kept, because GNU tar writes
    /// them only for the first name.
    private func describe(_ inode: Inode, as member: TarEntry) throws(ArchiveError) {
        var changed = entry(member, inode.entry.kind)
        let given = Set(changed.attributes.map(\.name))
        let kept = inode.entry.attributes
        changed.attributes =
            given.isEmpty ? kept : (changed.attributes + kept.filter { !given.contains($0.name) }).sorted()
        guard changed.attributes.count <= LayerManifest.attributesMax else {
            throw refuse(member, "its file has too many extended attributes")
        }
        inode.entry = changed
    }

    /// Like `directory`, but faster for the consecutive entries of one directory.
    private mutating func parent(
        _ components: ArraySlice<[UInt8]>, of member: TarEntry
    ) throws(ArchiveError) -> (Node, [UInt8]) {
        if let lastParent, lastParent.components == components { return (lastParent.node, lastParent.path) }
        let (node, path): (Node, [UInt8]) = try directory(components, of: member)
        // An entry cannot replace the directories above it, but it can replace a link that has led to them.
        lastParent = path == MergedTree.joined(Array(components)) ? (components, node, path) : nil
        return (node, path)
    }

    /// Returns the directory at `components` and its path, creating it if necessary.
    private mutating func directory(
        _ components: ArraySlice<[UInt8]>, of member: TarEntry
    ) throws(ArchiveError) -> (Node, [UInt8]) {
        var pending = Array(components.reversed())
        var stack: [(name: [UInt8], node: Node, pathBytes: Int)] = []
        var links = 0
        while let name = pending.popLast() {
            if name == [UInt8(ascii: "."), UInt8(ascii: ".")] {
                _ = stack.popLast()
                continue
            }
            let parent = stack.last?.node ?? root
            let pathBytes = stack.last.map { $0.pathBytes + 1 + name.count } ?? name.count
            let node = try child(name, of: parent, at: pathBytes, for: member)
            if node.inode == nil { inherit(node, stack.map(\.name) + [name]) }
            switch node.inode?.entry.kind {
            case .directory: stack.append((name, node, pathBytes))
            case .symlink(let target):
                links += 1
                guard links <= MergedTree.linksMax else { throw refuse(member, "too many links in its path") }
                if target.first == UInt8(ascii: "/") { stack.removeAll() }
                // A symbolic link inherited from a lower layer is not part of this layer.
                if node.isInherited {
                    parent.children[name] = nil
                    parts -= 1
                    metadataBytes -= pathBytes
                }
                pending += MergedTree.components(target).reversed()
            default: throw refuse(member, "its parent \(display(name)) is no directory")
            }
        }
        return (stack.last?.node ?? root, MergedTree.joined(stack.map(\.name)))
    }

    /// Initialises a parent that the archive omits from the lower layers, or as a default directory.
    private func inherit(_ node: Node, _ path: [[UInt8]]) {
        let found = try? lower.resolve(MergedTree.joined(path), followsLast: false).node
        var entry = SnapshotStore.defaultRoot
        if let found, !node.isWhiteout {
            switch found.kind {
            case .directory: entry = found.entry
            case .symlink:
                entry = found.resolvedEntry
                node.isInherited = true
            default: break
            }
        }
        node.inode = Inode(entry)
    }

    private mutating func linked(_ member: TarEntry) throws(ArchiveError) -> Inode {
        let target = try components(member.linkName, of: member)
        guard let name = target.last else { throw refuse(member, "it is a hard link to the root") }
        let shown = String(decoding: member.linkName, as: UTF8.self)
        let (parent, path) = try directory(target.dropLast(), of: member)
        if let inode = parent.children[name]?.inode {
            guard !inode.entry.isDirectory else { throw refuse(member, "it is a hard link to the directory \(shown)") }
            try describe(inode, as: member)
            return inode
        }
        let full = LayerEntry.path(of: name, in: path)
        guard let found = try? lower.resolve(full, followsLast: false).node, !found.isDirectory
        else { throw refuse(member, "it is a hard link to \(shown), which is not there") }
        linksLowerFiles = true
        return Inode(found.resolvedEntry)
    }

    /// Builds the layer's manifest.
    ///
    /// Inodes with several names become hard links, and redundant whiteouts are dropped.
    package func finish() throws(SnapshotError) -> LayerManifest {
        var entries: [LayerEntry] = []
        var inodes: [[UInt8]: ObjectIdentifier] = [:]
        var pending: [(node: Node, path: [UInt8], isBelowOpaque: Bool)] = [(root, [], false)]
        func enter(_ node: Node, _ path: [UInt8], _ isBelowOpaque: Bool) {
            for (name, child) in node.children {
                pending.append((child, LayerEntry.path(of: name, in: path), isBelowOpaque))
            }
        }
        while let (node, path, isBelowOpaque) = pending.popLast() {
            guard let inode = node.inode else {
                if node === root {
                    enter(node, path, isBelowOpaque)
                } else if node.isWhiteout, !isBelowOpaque {
                    entries.append(.whiteout(path))
                }
                continue
            }
            var entry = inode.entry.at(path)
            if entry.isDirectory {
                // A whiteout beside a directory of the same name means that the directory replaces the lower one.
                let isOpaque = !path.isEmpty && (node.isOpaque || node.isWhiteout)
                entry.kind = .directory(isOpaque: isOpaque)
                enter(node, path, isBelowOpaque || isOpaque)
            } else {
                inodes[path] = ObjectIdentifier(inode)
            }
            entries.append(entry)
        }
        entries.linkFiles(by: inodes)
        return try buildLayerManifest(ExplicitWhiteouts.of(entries, over: lower))
    }
}
