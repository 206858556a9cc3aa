internal import Files
internal import Foundation

/// An advisory lock that limits a root directory to one process.
///
/// It is released when the process exits, even on a crash.
final class RootLock: Sendable {
    private let file: FileDescriptor

    /// - Throws: `NodeError.rootInUse`, or `.root` if the directory cannot be created or locked.
    init(root: String) throws {
        do {
            try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        } catch {
            throw NodeError.root(root, "it cannot be created: \(error.localizedDescription)")
        }
        // New directories, also in layers, would inherit a set-group-ID bit, which Kubernetes' fsGroup sets.
        let mode: mode_t = stat.of(root, followingLinks: true)?.st_mode ?? 0
        if mode & S_ISGID != 0, chmod(root, mode & 0o1777) != 0 {
            throw NodeError.root(root, "its set-group-ID bit cannot be removed; use a subdirectory of it")
        }
        // A default ACL would replace the umask of steps, and become part of their layers. The directories of an earlier
        // start have inherited it. If it stays, the self-test reports it.
        for name in ["", "/cache-mounts", "/snapshots", "/snapshots/unpacked", "/snapshots/staging", "/snapshots/work"]
        {
            try? ExtendedAttributes.remove("system.posix_acl_default", at: root + name + "/", shown: root)
        }
        let path = root + "/lock"
        do throws(SystemError) { file = try FileDescriptor.open(path, O_RDWR | O_CREAT, mode: 0o600) } catch {
            throw NodeError.root(root, "\(error)")
        }
        guard flock(file.number, LOCK_EX | LOCK_NB) == 0 else {
            let code = errno
            guard code != EWOULDBLOCK else { throw NodeError.rootInUse(root) }
            throw NodeError.root(root, "\(SystemError("lock", path, code: code))")
        }
    }
}
