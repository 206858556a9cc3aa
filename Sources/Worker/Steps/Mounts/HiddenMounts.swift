internal import Files
internal import Glibc

/// Mounts that an OCI runtime must not see on a node with control groups v1 beside a v2 hierarchy with controllers.
///
/// crun 1.8 refuses such a node. Detached in a mount namespace of its own, the v2 hierarchy is out of its sight; the
/// overlays of other steps go with it, as a namespace that keeps them would keep them alive after they are unmounted.
enum HiddenMounts {
    /// A rootless node may not detach that hierarchy, so it covers it in its own mount namespace.
    static func coverIfRootless() {
        guard UserNamespace.current != nil, Cgroup.isHybridWithControllers else { return }
        mount("tmpfs", "\(Cgroup.root)/unified", "tmpfs", UInt(MS_RDONLY), nil)
    }

    /// Nil where nothing has to be hidden, which is every node with one kind of hierarchy.
    static func paths(keeping kept: [String]) throws -> [String]? {
        guard Cgroup.isHybridWithControllers, UserNamespace.current == nil else { return nil }
        let overlays = try MountTable.entries().filter { $0.fileSystemType == "overlay" }.map(\.mountPoint)
        return ["\(Cgroup.root)/unified"]
            + overlays.filter { path in path != "/" && !kept.contains { $0 == path || $0.hasPrefix(path + "/") } }
    }
}
