internal import Files

/// Mounts and unmounts overlays.
enum OverlayMount {
    /// Mounts at `target`.
    ///
    /// All paths but `base` are relative to it; `lowers` has the uppermost first.
    static func mount(
        base: String, lowers: [String], upper: String?, work: String?, target: String, links: String
    ) throws(SnapshotError) {
        try SnapshotError.converting(
            MountTable.mountOverlay(base: base, lowers: lowers, upper: upper, work: work, target: target, links: links))
    }

    /// Unmounts, lazily when someone is still inside.
    static func unmount(_ path: String) throws(SnapshotError) {
        try SnapshotError.converting(MountTable.unmount(path))
    }

    /// Mount points below `root` in this mount namespace, latest first.
    static func mounts(below root: String) throws(SnapshotError) -> [String] {
        try SnapshotError.converting(MountTable.entries()).map(\.mountPoint).filter { $0.hasPrefix(root + "/") }
            .reversed()
    }
}
