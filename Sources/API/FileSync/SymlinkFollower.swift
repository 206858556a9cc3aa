internal import Glibc
internal import GoFormats
internal import PathPatterns

/// Finds every path visited when resolving paths through symbolic links, confined to one root.
struct SymlinkFollower {
    /// The number of links after which a set of paths is rejected as malicious.
    private static let linksMax = 10_000

    private let root: DirectoryHandle
    // These hold bytes, because strings that differ only in Unicode normalization are equal.
    private var resolved: Set<[UInt8]> = []
    private var visited: Set<[UInt8]> = []

    /// Returns the paths (as patterns, if they have wildcards) and all links and targets on the way, sorted.
    static func resolve(_ paths: [String], below root: DirectoryHandle) throws -> [String] {
        var follower = SymlinkFollower(root: root)
        for path in paths { try follower.follow(path) }
        return follower.resolved.sorted { $0.lexicographicallyPrecedes($1) }.map { String(decoding: $0, as: UTF8.self) }
    }

    private init(root: DirectoryHandle) { self.root = root }

    private mutating func follow(_ first: String) throws {
        var waiting = [SyncPath.confined(first)]
        while let path = waiting.popLast() {
            // A cycle either makes the path grow without bound or revisits a path.
            guard path.utf8.count <= SyncPath.bytesMax, visited.insert(Array(path.utf8)).inserted else { continue }
            guard visited.count < Self.linksMax else {
                throw FileSyncError.protocolViolation("more than \(Self.linksMax) links to follow")
            }
            guard !path.isEmpty else {
                resolved.insert(Array(".".utf8))
                continue
            }
            waiting += try step(GoPath.components(path))
        }
    }

    /// Descends a path to its first link, and returns the paths that remain to be followed.
    private mutating func step(_ components: [String]) throws -> [String] {
        var current = ""
        for (index, component) in components.enumerated() {
            current = SyncPath.join(current, component)
            let rest = components[(index + 1)...].joined(separator: "/")
            let targets = try targets(of: current)
            guard !targets.isEmpty else {
                if rest.isEmpty { resolved.insert(Array(current.utf8)) }
                continue
            }
            resolved.insert(Array(current.utf8))
            return targets.map { SyncPath.confined($0 + "/" + rest) }
        }
        return []
    }

    /// Returns a link's target, or the targets of the links that a final wildcard matches; empty if there is no link.
    private func targets(of path: String) throws -> [String] {
        let (parent, name) = SyncPath.split(path)
        guard let directory = try? root.openDirectory(parent) else { return [] }
        guard GoPattern.hasWildcards(name) else { return try target(of: name, in: directory).map { [$0] } ?? [] }
        let pattern = try GoPattern(name)
        var targets: [String] = []
        for bytes in try directory.names() {
            guard let entry = String(validating: bytes, as: UTF8.self), pattern.matches(entry) else { continue }
            if let target = try target(of: entry, in: directory) { targets.append(target) }
        }
        return targets
    }

    private func target(of name: String, in directory: DirectoryHandle) throws -> String? {
        guard let found = try? directory.stat(name), found.st_mode & S_IFMT == S_IFLNK else { return nil }
        let link = String(decoding: try directory.readLink(name), as: UTF8.self)
        return GoPath.isAbsolute(link) ? link : SyncPath.join(directory.path, link)
    }
}
