internal import Files
internal import Glibc
internal import Interfaces

/// Resolves the destinations of a container's mounts in their order, following links from one mount into another.
///
/// The runtime works in the container's `/`, `/dev` and `/proc` before it confines itself to the root, so a build must
/// not be able to put its own files there.
struct MountPoints {
    private typealias Path = [[UInt8]]

    private static let linksMax = 40
    private static let dev = Array("dev".utf8)
    /// With the process IDs, these are the entries of `/proc` that contain links to other file systems.
    private static let processEntries = Set(["self", "thread-self", "net", "mounts"].map { Array($0.utf8) })

    /// Whether it is a gateway container, in which the runtime may create a terminal and start further processes.
    private let isGateway: Bool
    /// Whether the build is in a scope, so that untrusted processes supply its trees and may be changing its caches.
    private let isInScope: Bool
    private var mounted: [(path: Path, tree: RootedTree?, isCache: Bool)]
    private var procPath: Path = []

    /// Starts with the root file system and the runtime's own mounts.
    init(root: RootedTree?, isGateway: Bool, isInScope: Bool) throws {
        self.isInScope = isInScope
        self.isGateway = isGateway
        mounted = [([], root, false)]
        for destination in ["/proc", "/dev", "/sys"] {
            let path = try resolve(destination)
            guard !isInScope || path == [Array(destination.utf8.dropFirst())] else {
                throw OperationError.invalid(
                    "\(destination) of the step's root file system is a symbolic link; remove it")
            }
            if destination == "/proc" { procPath = path }
            mounted.append((path, nil, false))
        }
    }

    /// Adds a mount, and returns its destination without links.
    ///
    /// `tree` has the mount's files, unless it has no links.
    mutating func add(_ destination: String, tree: RootedTree?, isCache: Bool) throws -> String {
        let path = try resolve(destination)
        let bytes = RootedTree.Location(components: path, existing: 0).bytes
        guard !isReserved(path), let text = String(validating: bytes, as: UTF8.self) else {
            let shown = String(decoding: bytes, as: UTF8.self)
            throw OperationError.invalid("mount \(destination) would replace \(shown); choose another target")
        }
        mounted.append((path, tree, isCache))
        return text
    }

    private func isReserved(_ path: Path) -> Bool {
        if procPath.starts(with: path) { return true }
        if path.starts(with: procPath) {
            let entry = path[procPath.count]
            return Self.processEntries.contains(entry) || entry.allSatisfy { isdigit(Int32($0)) != 0 }
        }
        guard isGateway || isInScope else { return false }
        return path == [Self.dev] || path.starts(with: [Self.dev, Array("pts".utf8)])
    }

    private func resolve(_ destination: String) throws -> Path {
        func reversed(_ bytes: [UInt8]) -> Path { bytes.split(separator: UInt8(ascii: "/")).reversed().map(Array.init) }
        var (pending, path, links) = (reversed(Array(destination.utf8)), Path(), 0)
        while let name = pending.popLast() {
            if "..".utf8.starts(with: name) {
                if name.count == 2 { _ = path.popLast() }
                continue
            }
            path.append(name)
            guard let owner = mounted.last(where: { path.starts(with: $0.path) }), path.count > owner.path.count
            else { continue }
            if isInScope, owner.isCache, isGateway || path.first == Self.dev {
                throw OperationError.invalid(
                    "mount \(destination) is inside a cache mount, which a scope allows neither below /dev nor in a "
                        + "gateway container; move one of them")
            }
            let location = RootedTree.Location(components: Array(path.dropFirst(owner.path.count)), existing: 0)
            guard let tree = owner.tree, tree.status(location)?.fileType == S_IFLNK else { continue }
            links += 1
            guard links <= Self.linksMax else {
                throw OperationError.invalid("mount \(destination): too many levels of symbolic links")
            }
            let target = try tree.readLink(location)
            path = target.first == UInt8(ascii: "/") ? [] : path.dropLast()
            pending += reversed(target)
        }
        return path
    }
}
