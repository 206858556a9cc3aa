internal import Files
internal import Glibc

/// Mounts to hide from the OCI runtime on a host with cgroup v1 and a v2 hierarchy that has controllers.
///
/// crun 1.8 rejects such a host, so the runtime starts in a mount namespace without the v2 hierarchy. The overlays of
/// other steps are detached there too, because that namespace would keep them alive after they are unmounted.
enum HiddenMounts {
    /// Mounts a tmpfs over the v2 hierarchy on a rootless node, which is not allowed to detach it.
    static func coverIfRootless() {
        guard UserNamespace.current != nil, Cgroup.isHybridWithControllers else { return }
        mount("tmpfs", "\(Cgroup.root)/unified", "tmpfs", UInt(MS_RDONLY), nil)
    }

    /// Returns the mounts to detach, except those that hold `kept`; nil if nothing has to be hidden.
    ///
    /// If the runtime has its own mount namespace on any host, pass the `nodeRoot` that has the overlays of other steps.
    static func paths(keeping kept: [String], nodeRoot: String? = nil) throws -> [String]? {
        let hidesHierarchy = Cgroup.isHybridWithControllers && UserNamespace.current == nil
        guard let top = hidesHierarchy ? "" : nodeRoot else { return nil }
        let overlays = try MountTable.entries().filter { $0.fileSystemType == "overlay" }.map(\.mountPoint)
            .filter { $0.hasPrefix(top + "/") }
        return (hidesHierarchy ? ["\(Cgroup.root)/unified"] : [])
            + overlays.filter { path in path != "/" && !kept.contains { $0 == path || $0.hasPrefix(path + "/") } }
    }
}
