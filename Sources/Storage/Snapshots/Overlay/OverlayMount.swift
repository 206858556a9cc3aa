internal import Files

/// Mounts and unmounts overlay file systems.
enum OverlayMount {
    /// Mounts an overlay at `target`.
    ///
    /// All other paths are relative to `base`; `lowers` starts with the uppermost.
    static func mount(
        base: String, lowers: [String], upper: String?, work: String?, target: String, links: String
    ) throws(SnapshotError) {
        try SnapshotError.converting(
            MountTable.mountOverlay(base: base, lowers: lowers, upper: upper, work: work, target: target, links: links))
    }

    /// Unmounts a path, lazily if it is busy.
    static func unmount(_ path: String) throws(SnapshotError) {
        try SnapshotError.converting(MountTable.unmount(path))
    }

    /// Lists the mount points below `root` in this mount namespace, newest first.
    static func mounts(below root: String) throws(SnapshotError) -> [String] {
        try SnapshotError.converting(MountTable.entries()).map(\.mountPoint).filter { $0.hasPrefix(root + "/") }
            .reversed()
    }
}
