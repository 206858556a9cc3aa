internal import Files
internal import Foundation
internal import OCI

/// Finds a place for the layers of a `buildkitd` whose root directory is on a container's overlayfs.
///
/// BuildKit has snapshotters for that case, and a node has none. A job gets there with a `--root` outside the image's
/// volumes, or with a runtime that creates no volumes, such as ctr or CRI-O.
enum ContainerRoot {
    /// Returns the directory to use for `root` and a warning; nil if `root` needs no replacement, or there is none.
    static func replacement(for root: String) -> (root: String, warning: String)? {
        try? FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        guard isOverlay(root) else { return nil }
        let volume: String = URL(filePath: BuildkitdArguments.root).deletingLastPathComponent().path
        if access(volume, W_OK) == 0, !isOverlay(volume) {
            // Daemons with different roots must not share one.
            let name: Substring = Digest.of(URL(filePath: root).absoluteURL.path.utf8).hex.prefix(12)
            let other: String = "\(volume)/peerbuild-\(name)"
            return (other, "\(root) is not on a volume, so the layers are kept in \(other)")
        }
        // A rootless overlay needs the attributes `user.*`, which tmpfs has since Linux 6.6. The mount must hide no files.
        guard UserNamespace.current == nil || UserNamespace.hasKernel(6, 6),
            (try? FileManager.default.contentsOfDirectory(atPath: root)) == [],
            mount("tmpfs", root, "tmpfs", 0, "mode=700") == 0
        else { return nil }
        return (root, "\(root) is not on a volume, so the layers are kept in memory; mount a volume there")
    }

    private static func isOverlay(_ path: String) -> Bool { MountTable.fileSystemType(of: path) == "overlay" }
}
