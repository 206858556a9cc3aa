internal import Files
internal import Glibc

/// Closes a root directory to other accounts, because it has the sources, logs and layers of all builds.
///
/// The files inside keep their modes, which are part of layers.
struct RootPrivacy {
    /// The directories that a machine needs to keep open.
    private static let sharedDirectories: [String] = [
        "/", "/dev/shm", "/home", "/mnt", "/opt", "/run", "/srv", "/tmp", "/var", "/var/cache", "/var/lib", "/var/tmp",
    ]

    let root: String
    /// Whether the directory is a volume of a container, which the runtime keeps from other accounts.
    let isInContainer: Bool

    /// Makes this account the owner, and removes the permissions of all others, including those of an ACL.
    func enforce() throws(NodeError) {
        guard let status = stat.of(root, followingLinks: true) else { throw .root(root, "it cannot be read") }
        guard status.st_uid != geteuid() || status.st_mode & 0o077 != 0 else { return }
        let isShared: Bool = Self.sharedDirectories.contains { path in
            guard let other = stat.of(path, followingLinks: true) else { return false }
            return other.st_dev == status.st_dev && other.st_ino == status.st_ino
        }
        guard !isShared else { throw .root(root, "other accounts need it; use a subdirectory of it") }
        // Another owner could change the mode back.
        let isOwned: Bool = status.st_uid == geteuid() || chown(root, geteuid(), .max) == 0
        if isOwned, chmod(root, 0o700) == 0 { return }
        // A rootless pod cannot change its emptyDir, which belongs to root.
        guard !isInContainer else { return }
        throw .root(
            root,
            "other accounts could read the builds in it, and it cannot be closed to them: "
                + "\(String(cString: strerror(errno))); give it to this account, or use a subdirectory of it")
    }
}
