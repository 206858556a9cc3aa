internal import Files
internal import Glibc
internal import GoFormats
internal import PathPatterns
internal import Transfer

/// A tree in which file actions look up paths and wildcards: a mounted snapshot, or the manifests of one.
protocol SearchableTree {
    /// Returns the names in a directory, in byte order; none if the path does not lead to one.
    func names(in path: String) throws -> [[UInt8]]
    /// Returns whether a path exists, without following a link in its last component.
    func contains(_ path: String) throws -> Bool
}

extension RootedTree: SearchableTree {
    func names(in path: String) throws -> [[UInt8]] {
        guard let directory = try? open(path, O_RDONLY | O_DIRECTORY) else { return [] }
        return try DirectoryListing.names(in: directory, shown: path)
    }

    func contains(_ path: String) throws -> Bool { try resolve(path, followsLast: false).exists }
}

extension MergedTree: SearchableTree {
    func names(in path: String) -> [[UInt8]] { (try? find(path))?.children.map(\.name) ?? [] }

    func contains(_ path: String) throws -> Bool { try find(path, followsLast: false) != nil }

    /// Returns the entry at a path, following links inside the tree; nil if it does not exist.
    func find(_ path: String, followsLast: Bool = true) throws(SystemError) -> Node? {
        do { return try resolve(Array(path.utf8), followsLast: followsLast).node } catch {
            if case .tooManyLinks = error { throw SystemError("resolve", path, code: ELOOP) }
            return nil
        }
    }
}

extension SearchableTree {
    /// Returns the paths that match a pattern with Go wildcards, in byte order; links are followed inside the tree.
    func expand(_ pattern: String) throws -> [String] {
        var found = [""]
        for component in GoPath.components(pattern) where component != "." {
            let matcher = GoPattern.hasWildcards(component) ? try GoPattern(component) : nil
            var (next, bytes) = ([String](), 0)
            func add(_ path: String) throws {
                bytes += 48 + path.utf8.count
                guard bytes <= GoPattern.matchBytesMax else { throw OperationError.invalid(GoPattern.tooManyMatches) }
                next.append(path)
            }
            for parent in found {
                guard let matcher else {
                    try add("\(parent)/\(component)")
                    continue
                }
                let names = try names(in: parent.isEmpty ? "/" : parent)
                for name in names.map({ String(decoding: $0, as: UTF8.self) }) where matcher.matches(name) {
                    try add("\(parent)/\(name)")
                }
            }
            found = next
        }
        guard GoPattern.hasWildcards(pattern) else { return [found[0].isEmpty ? "/" : found[0]] }
        return try found.filter(contains)
    }
}
