internal import GoFormats
package import OCI
internal import PathPatterns

extension MergedTree {
    /// Returns a digest of the selected content that does not depend on how it is split into layers.
    ///
    /// It covers the names below the selected path, the base names of wildcard matches, and each entry's type, mode,
    /// owner, size, link target, device number, extended attributes and content. It excludes times and the name of the
    /// selected path itself.
    ///
    /// - Throws: `TreeError`; `.notFound` for a missing path.
    package func contentDigest(of selectors: [ContentSelection]) throws(TreeError) -> Digest {
        var hasher = DigestHasher()
        for selector in selectors {
            for required in selector.requiredPaths { _ = try resolve(required.utf8, followsLast: true) }
            if selector.isPattern {
                hasher.update([1])
                for match in try matches(of: selector.path) {
                    let node = try resolve(Self.joined(match), followsLast: selector.followsSymlinks).node
                    Self.update(&hasher, counted: match.last ?? [])
                    hasher.update(try digest(of: node, selector).bytes)
                }
                hasher.update([2])
            } else {
                let found = try resolve(selector.path.utf8, followsLast: selector.followsSymlinks)
                hasher.update([0])
                hasher.update(try digest(of: found.node, selector).bytes)
            }
        }
        return hasher.finish()
    }

    /// Returns the paths that a pattern matches, in byte order.
    ///
    /// Symbolic links in parents are followed.
    package func matches(of pattern: String) throws(TreeError) -> [[[UInt8]]] {
        var visited: Set<[[UInt8]]>?
        return try matches(of: pattern, visited: &visited)
    }

    /// Matches a pattern, and adds every path examined to `visited` unless that is nil.
    func matches(of pattern: String, visited: inout Set<[[UInt8]]>?) throws(TreeError) -> [[[UInt8]]] {
        var found: [[[UInt8]]] = [[]]
        for text in GoPath.components(pattern) where text != "." {
            var next: [[[UInt8]]] = []
            let matcher: GoPattern?
            do { matcher = GoPattern.hasWildcards(text) ? try GoPattern(text) : nil } catch {
                throw .malformedPattern("\(error)")
            }
            for path in found {
                // An array has a header of four words, and one word for each component.
                let words = (4 + path.count) * next.count + 5 * (visited?.count ?? 0)
                guard 8 * words <= GoPattern.matchBytesMax else { throw .malformedPattern(GoPattern.tooManyMatches) }
                guard let matcher else {
                    let longer = path + [Array(text.utf8)]
                    if (try? resolve(Self.joined(longer), followsLast: false, visited: &visited)) != nil {
                        next.append(longer)
                    }
                    continue
                }
                guard let node = try? resolve(Self.joined(path), followsLast: true, visited: &visited).node else {
                    continue
                }
                for child in node.children where matcher.matches(String(decoding: child.name, as: UTF8.self)) {
                    next.append(path + [child.name])
                }
            }
            found = next
        }
        return found
    }

    /// Joins components to a relative path.
    package static func joined(_ components: [[UInt8]]) -> [UInt8] {
        [UInt8](components.joined(separator: [UInt8(ascii: "/")]))
    }

    /// Digests a selected node.
    ///
    /// Patterns apply only below a directory, so a selected file ignores them.
    private func digest(of node: Node, _ selector: ContentSelection) throws(TreeError) -> Digest {
        guard let filter = try selector.filter(), node.isDirectory else { return Self.digest(of: node) }
        return Self.filteredDigest(of: node, at: "", filter) ?? Self.header(of: node).finish()
    }

    /// Returns the digest of `node` and everything below it, cached per directory.
    static func digest(of node: Node) -> Digest {
        if let known = node.cachedDigest { return known }
        var hasher = header(of: node)
        for child in node.children {
            update(&hasher, counted: child.name)
            hasher.update(digest(of: child.node).bytes)
        }
        let digest = hasher.finish()
        node.cachedDigest = digest
        return digest
    }

    /// Returns the digest of the entries that the filter selects in a directory, or nil if there are none.
    static func filteredDigest(of directory: Node, at path: String, _ filter: CopyFilter) -> Digest? {
        var hasher = header(of: directory)
        var hasContent = false
        for child in directory.children {
            let name = String(decoding: child.name, as: UTF8.self)
            let childPath = path.isEmpty ? name : path + "/" + name
            let isSelected = filter.selects(childPath)
            var digest: Digest?
            if child.node.isDirectory {
                digest = filteredDigest(of: child.node, at: childPath, filter)
                if digest == nil, isSelected { digest = header(of: child.node).finish() }
            } else if isSelected {
                digest = Self.digest(of: child.node)
            }
            guard let digest else { continue }
            hasContent = true
            update(&hasher, counted: child.name)
            hasher.update(digest.bytes)
        }
        return hasContent ? hasher.finish() : nil
    }

    /// Returns a hasher that contains the node's own metadata and content digest.
    private static func header(of node: Node) -> DigestHasher {
        var writer = CanonicalWriter()
        let entry = node.entry
        writer.append(number: UInt64(entry.mode))
        writer.append(number: UInt64(entry.uid))
        writer.append(number: UInt64(entry.gid))
        writer.append(number: UInt64(entry.attributes.count))
        for attribute in entry.attributes {
            writer.append(counted: attribute.name)
            writer.append(counted: attribute.value)
        }
        switch node.kind {
        case .directory: writer.append(UInt8(ascii: "d"))
        case .file(let size, let content):
            writer.append(UInt8(ascii: "f"))
            writer.append(number: UInt64(size))
            writer.append(content.digest.bytes)
        case .symlink(let target):
            writer.append(UInt8(ascii: "l"))
            writer.append(counted: target)
        case .characterDevice(let major, let minor), .blockDevice(let major, let minor):
            writer.append(UInt8(ascii: node.kind == .blockDevice(major: major, minor: minor) ? "b" : "c"))
            writer.append(number: UInt64(major))
            writer.append(number: UInt64(minor))
        case .fifo: writer.append(UInt8(ascii: "p"))
        case .hardlink, .whiteout: preconditionFailure("a merged tree has no \(node.kind)")
        }
        var hasher = DigestHasher()
        hasher.update(writer.bytes)
        return hasher
    }

    private static func update(_ hasher: inout DigestHasher, counted content: [UInt8]) {
        var writer = CanonicalWriter()
        writer.append(counted: content)
        hasher.update(writer.bytes)
    }
}
