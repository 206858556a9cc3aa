internal import Files
internal import Glibc

/// The mounts inside a step's cache mounts, which the node attaches instead of the runtime.
///
/// The runtime follows links in a destination, and another step can change those in a cache mount at any time. The node
/// follows none, and hands the runtime each cache mount with all that is inside it as one recursive bind mount.
struct NestedMounts: Sendable {
    private typealias Path = [[UInt8]]

    private struct Group: Sendable {
        /// The cache mount's directory.
        var source: String
        /// Where it is assembled.
        var directory: String
        var members: [(mount: OCIRuntimeSpec.Mount, path: Path)] = []
    }

    private static let flags = ["ro": MS_RDONLY, "nosuid": MS_NOSUID, "nodev": MS_NODEV, "noexec": MS_NOEXEC]

    private var groups: [Group] = []

    var isEmpty: Bool { groups.isEmpty }

    /// Takes the nested mounts out of `mounts`, whose destinations have no links.
    ///
    /// `caches` has the positions of the cache mounts, and `bundle` is a directory that no step can reach.
    init(takingFrom mounts: inout [OCIRuntimeSpec.Mount], caches: Set<Int>, bundle: String) {
        let paths: [Path] = mounts.map { $0.destination.utf8.split(separator: UInt8(ascii: "/")).map(Array.init) }
        // The outermost cache mount that each mount is, or is inside of.
        var outermost: [Int: Int] = [:]
        var found: [Int: Group] = [:]
        for (index, path) in paths.enumerated() {
            let parent = paths[..<index].lastIndex { path.starts(with: $0) }
            guard let top = parent.flatMap({ outermost[$0] }), path.count > paths[top].count else {
                if caches.contains(index) { outermost[index] = index }
                continue
            }
            outermost[index] = top
            found[top, default: Group(source: mounts[top].source, directory: "\(bundle)/cache-\(top)")]
                .members.append((mounts[index], Array(path.dropFirst(paths[top].count))))
        }
        for (top, group) in found { mounts[top].source = group.directory }
        mounts = mounts.indices.filter { outermost[$0, default: $0] == $0 }.map { mounts[$0] }
        groups = found.values.sorted { $0.directory < $1.directory }
    }

    /// Permanently moves the calling thread into a new mount namespace, and attaches the mounts there.
    ///
    /// They end with the last process that the thread has started, so nothing needs to unmount them.
    func attach() throws(SystemError) {
        guard !isEmpty else { return }
        try MountTable.unshare()
        for group in groups {
            try SystemError.check(mkdir(group.directory, 0o700), "mkdir")
            try SystemError.check(mount(group.source, group.directory, nil, UInt(MS_BIND | MS_REC), nil), "mount")
            let tree = try RootedTree(group.directory)
            for (index, member) in group.members.enumerated() {
                do throws(SystemError) {
                    let prepared = "\(group.directory)-\(index)"
                    let isDirectory = try Self.prepare(member.mount, at: prepared)
                    let target = try Self.openMountPoint(member.path, in: tree, isDirectory: isDirectory)
                    defer { withExtendedLifetime(target) {} }
                    try SystemError.check(mount(prepared, target.procPath, nil, UInt(MS_BIND | MS_REC), nil), "mount")
                } catch {
                    throw SystemError("mount", member.mount.destination, code: error.code)
                }
            }
        }
    }

    /// Makes a mount with its options at a new path, from which a bind mount inherits them.
    ///
    /// Returns whether it is a directory.
    private static func prepare(_ wanted: OCIRuntimeSpec.Mount, at path: String) throws(SystemError) -> Bool {
        let bits = UInt(wanted.options.reduce(0) { $0 | (flags[$1] ?? 0) })
        let isBind = wanted.type == "bind"
        let isDirectory = !isBind || stat.of(wanted.source, followingLinks: true)?.isDirectory == true
        try SystemError.check(isDirectory ? mkdir(path, 0o700) : mknod(path, S_IFREG | 0o600, 0), "create")
        guard isBind else {
            let data = wanted.options.filter { $0.contains("=") }.joined(separator: ",")
            try SystemError.check(mount(wanted.source, path, wanted.type, bits, data), "mount")
            return true
        }
        try SystemError.check(mount(wanted.source, path, nil, UInt(MS_BIND | MS_REC), nil), "mount")
        let remount = UInt(MS_REMOUNT | MS_BIND) | bits
        guard bits != 0, mount(nil, path, nil, remount, nil) != 0 else { return isDirectory }
        // A rootless node cannot clear the host's flags, which have the same values in statvfs(3).
        var status = statvfs()
        try SystemError.check(statvfs(path, &status), "statvfs")
        let kept = UInt(status.f_flag) & UInt(flags.values.reduce(0, |))
        try SystemError.check(mount(nil, path, nil, remount | kept, nil), "remount")
        return isDirectory
    }

    /// Opens a mount point without following a link, and creates it if another step has removed it.
    private static func openMountPoint(
        _ path: Path, in tree: RootedTree, isDirectory: Bool
    ) throws(SystemError) -> FileDescriptor {
        let location = RootedTree.Location(components: path, existing: 0)
        if tree.status(location) == nil {
            // Another step may create it at the same time.
            _ = try? tree.makeDirectories((isDirectory ? location : location.parent).bytes, mode: 0o755, owner: nil)
            if !isDirectory { _ = try? tree.open(location, O_WRONLY | O_CREAT | O_EXCL, mode: 0o644) }
        }
        return try tree.openPath(location)
    }
}
