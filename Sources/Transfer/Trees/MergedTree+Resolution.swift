/// A failure to resolve a path in a tree.
package enum TreeError: Error, Hashable, CustomStringConvertible {
    /// The path does not exist.
    ///
    /// The message matches BuildKit's.
    case notFound(String)
    case notDirectory(String)
    /// The path leads through more than `MergedTree.linksMax` symbolic links.
    case tooManyLinks(String)
    case malformedPattern(String)

    package var description: String {
        switch self {
        case .notFound(let path): "\"\(path)\": not found"
        case .notDirectory(let path): "\"\(path)\": not a directory"
        case .tooManyLinks(let path): "\"\(path)\": too many levels of symbolic links"
        case .malformedPattern(let reason): reason
        }
    }
}

extension MergedTree {
    /// BuildKit's limit on symbolic links per path.
    ///
    /// Linux allows 40 (path_resolution(7)).
    package static let linksMax = 255

    /// A resolved path.
    package struct Resolved: Sendable {
        /// The components from the root, without symbolic links.
        package let components: [[UInt8]]
        package let node: Node
    }

    /// Resolves `path`, following symbolic links as if the tree were the root filesystem.
    ///
    /// With `followsLast`, a link in the last component is followed too. Throws a `TreeError` that names `path`.
    package func resolve(_ path: some Collection<UInt8>, followsLast: Bool) throws(TreeError) -> Resolved {
        var visited: Set<[[UInt8]]>?
        return try resolve(path, followsLast: followsLast, visited: &visited)
    }

    /// Resolves a path, and adds every path traversed to `visited` unless that is nil.
    ///
    /// This includes links and directories that `..` leaves again.
    func resolve(
        _ path: some Collection<UInt8>, followsLast: Bool, visited: inout Set<[[UInt8]]>?
    ) throws(TreeError) -> Resolved {
        let displayPath = { () -> String in "/" + String(decoding: path.drop { $0 == UInt8(ascii: "/") }, as: UTF8.self)
        }
        var pending = Self.components(path)
        pending.reverse()
        var stack: [(name: [UInt8], node: Node)] = []
        var links = 0
        while let name = pending.popLast() {
            let directory = stack.last?.node ?? root
            if name == [UInt8(ascii: "."), UInt8(ascii: ".")] {
                _ = stack.popLast()
                continue
            }
            guard directory.isDirectory else { throw .notDirectory(displayPath()) }
            guard let node = directory.child(name) else { throw .notFound(displayPath()) }
            visited?.insert(stack.map(\.name) + [name])
            guard case .symlink(let target) = node.kind, followsLast || !pending.isEmpty else {
                stack.append((name, node))
                continue
            }
            links += 1
            guard links <= Self.linksMax else { throw .tooManyLinks(displayPath()) }
            if target.first == UInt8(ascii: "/") { stack.removeAll() }
            pending += Self.components(target).reversed()
        }
        return Resolved(components: stack.map(\.name), node: stack.last?.node ?? root)
    }

    /// Returns the node at `path`, following links in parents but not in the last component; nil if it does not exist.
    package func lookup(_ path: String) -> Node? {
        try? resolve(path.utf8, followsLast: false).node
    }

    /// Splits a path into components, without empty ones and `.`.
    package static func components(_ path: some Collection<UInt8>) -> [[UInt8]] {
        path.split(separator: UInt8(ascii: "/")).map { [UInt8]($0) }.filter { $0 != [UInt8(ascii: ".")] }
    }
}
