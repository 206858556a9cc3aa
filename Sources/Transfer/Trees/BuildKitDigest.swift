internal import GoFormats
package import OCI
internal import PathPatterns

/// Computes content digests as BuildKit does, so that buildkitd and PeerBuild have the same key for equal content.
///
/// This follows BuildKit's `cache/contenthash`, which hashes each file together with a header in the format of Docker's
/// old tarsum. The stored chunk digests cannot be reused for that, so every file is read again.
package struct BuildKitDigest {
    /// Digests a header followed by a regular file's content, or only the header for other types.
    package typealias FileDigest = (_ node: MergedTree.Node, _ header: [UInt8]) throws -> Digest

    private let tree: MergedTree
    /// Whether the tree is a directory on the client, for whose root BuildKit has no metadata.
    private let isLocalSource: Bool
    private let digest: FileDigest

    package init(_ tree: MergedTree, isLocalSource: Bool, _ digest: @escaping FileDigest) {
        self.tree = tree
        self.isLocalSource = isLocalSource
        self.digest = digest
    }

    /// Returns the digest of everything that an operation reads.
    ///
    /// - Throws: `TreeError` for a missing path, and any error from reading a file.
    package func digest(of selectors: [ContentSelection]) throws -> Digest {
        let digests = try selectors.map { Array(try digest(of: $0).description.utf8) }
        return Digest.of(digests.joined(separator: [0]))
    }

    private func digest(of selector: ContentSelection) throws -> Digest {
        guard try selector.isPattern || selector.filter() != nil else {
            return try wholeDigest(of: tree.resolve(selector.path.utf8, followsLast: selector.followsSymlinks).node)
        }
        var walk = try PatternWalk(self, selector)
        return try walk.digest(in: tree)
    }

    /// Returns the digest of a node and everything below it.
    func wholeDigest(of node: MergedTree.Node) throws -> Digest {
        guard node.isDirectory else { return try ownDigest(of: node) }
        var hasher = DigestHasher()
        hasher.update([0])
        hasher.update(try ownDigest(of: node).description.utf8)
        for child in node.children {
            hasher.update([0] + child.name)
            hasher.update(try wholeDigest(of: child.node).description.utf8)
        }
        return hasher.finish()
    }

    /// Returns the digest of a file, or of a directory without its contents.
    func ownDigest(of node: MergedTree.Node) throws -> Digest {
        if isLocalSource, node.isSame(as: tree.root) { return Digest.of([]) }
        return try digest(node, Self.header(of: node))
    }

    private static func header(of node: MergedTree.Node) -> [UInt8] {
        var type: Character = "0"
        var size: Int64 = 0
        var target: [UInt8] = []
        switch node.kind {
        case .directory: type = "5"
        case .file(let bytes, _): size = bytes
        case .symlink(let path):
            type = "2"
            target = path
        case .characterDevice: type = "3"
        case .blockDevice: type = "4"
        case .fifo: type = "6"
        case .hardlink, .whiteout: preconditionFailure("a merged tree has no \(node.kind)")
        }
        let entry = node.entry
        var header = Array("namemode\(entry.mode)uid\(entry.uid)gid\(entry.gid)size\(size)typeflag\(type)linkname".utf8)
        header += target
        header += "unamegnamedevmajor0devminor0".utf8
        for attribute in entry.attributes {
            let name = String(decoding: attribute.name, as: UTF8.self)
            let isPrivate = name.hasPrefix("security.") || name.hasPrefix("system.")
            if name == "security.capability" || !isPrivate { header += attribute.name + attribute.value }
        }
        return header
    }
}

/// Digests the entries that patterns select, in the order of BuildKit's keys.
struct PatternWalk {
    private let digests: BuildKitDigest
    private let selector: ContentSelection
    private let filter: CopyFilter?
    /// The selected path, cleaned: empty for the root, else with a leading `/`.
    private let path: String
    /// The part of the path before the first wildcard.
    private let prefix: String
    /// The path's components as patterns; nil when it has no wildcards.
    private let patterns: [GoPattern]?

    private var selected: [(path: String, digest: Digest)] = []
    /// The parents of the current entry.
    ///
    /// Each is selected once something in it is.
    private var parents: [(path: String, digest: Digest, isSelected: Bool)] = []
    /// The last path that the patterns matched, which includes everything below it.
    private var matched: String?

    init(_ digests: BuildKitDigest, _ selector: ContentSelection) throws {
        self.digests = digests
        self.selector = selector
        filter = try selector.filter()
        let components = GoPath.components(selector.path).filter { $0 != "." }
        path = components.map { "/" + $0 }.joined()
        let plain = selector.isPattern ? components.prefix { !GoPattern.hasWildcards($0) } : components[...]
        prefix = plain.map { "/" + $0 }.joined()
        patterns = selector.isPattern ? try components.map { try GoPattern($0) } : nil
    }

    mutating func digest(in tree: MergedTree) throws -> Digest {
        guard let start = try? tree.resolve(prefix.utf8, followsLast: patterns != nil && prefix != path) else {
            return Digest.of([])
        }
        try visit(start.node, at: prefix, in: tree)
        let name = GoPath.components(path).last
        if selected.count == 1, GoPath.components(selected[0].path).last == name { return selected[0].digest }
        var hasher = DigestHasher()
        for entry in selected {
            let key = entry.path.utf8.dropFirst(prefix.utf8.count).map { $0 == UInt8(ascii: "/") ? 0 : $0 }
            hasher.update(key.isEmpty ? [0] : key)
            hasher.update(entry.digest.description.utf8)
        }
        return hasher.finish()
    }

    private mutating func visit(_ node: MergedTree.Node, at entryPath: String, in tree: MergedTree) throws {
        // The root itself is not selected, only its contents.
        let isParent = try (entryPath.isEmpty && path.isEmpty) ? false : select(node, at: entryPath, in: tree)
        for child in node.children {
            try visit(child.node, at: entryPath + "/" + String(decoding: child.name, as: UTF8.self), in: tree)
        }
        if isParent { parents.removeLast() }
    }

    /// Selects an entry if it matches.
    ///
    /// Returns whether it was pushed onto `parents`.
    private mutating func select(_ node: MergedTree.Node, at entryPath: String, in tree: MergedTree) throws -> Bool {
        guard let relative = relativePath(of: entryPath) else { return false }
        let isSelected = filter?.selects(relative) ?? true
        guard isSelected || node.isDirectory else { return false }
        var digest = try digests.ownDigest(of: node)
        if isSelected {
            for index in parents.indices where !parents[index].isSelected {
                selected.append((parents[index].path, parents[index].digest))
                parents[index].isSelected = true
            }
            if selector.followsSymlinks, parents.isEmpty, case .symlink = node.kind {
                digest = try digests.wholeDigest(of: tree.resolve(entryPath.utf8, followsLast: true).node)
            }
            selected.append((entryPath, digest))
        }
        guard node.isDirectory else { return false }
        parents.append((entryPath, digest, isSelected))
        return true
    }

    /// Returns the path relative to the selected directory, or nil if the patterns do not match it.
    private mutating func relativePath(of entryPath: String) -> String? {
        func below(_ parent: String) -> String {
            String(decoding: entryPath.utf8.dropFirst(parent.utf8.count + 1), as: UTF8.self)
        }
        guard let patterns else { return below(path) }
        if let matched, entryPath.utf8.starts(with: (matched + "/").utf8) { return below(matched) }
        let components = GoPath.components(entryPath)
        guard components.count == patterns.count,
            zip(patterns, components).allSatisfy({ $0.matches($1) })
        else { return nil }
        matched = entryPath
        return ""
    }
}
