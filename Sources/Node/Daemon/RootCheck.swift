internal import CLinux
internal import ClusterModel
internal import Execution
internal import Files
internal import Glibc
internal import Logging
internal import Snapshots

/// Whether layers can live in a root directory: overlayfs asks more of a file system than most programs do.
///
/// What it asks is tried, not guessed from the file system's name, which only makes the message clearer.
struct RootCheck {
    let root: String
    let snapshots: SnapshotStore
    let logger: Logger

    /// - Throws: `NodeError.root` with the remedy, when steps could never run here.
    func run() throws {
        do {
            snapshots.discard(try snapshots.prepare(over: .scratch))
            try checkMarks()
        } catch SnapshotError.diskFull {
            // The node still leads builds and serves what it holds, and it can be pruned.
        } catch SnapshotError.system(let call, _, let code) {
            throw refusal("\(fileSystem) cannot hold layers (\(call): \(Self.text(code)))", code)
        }
        warnOfMount()
    }

    /// Deletions in layers are device nodes, and replaced directories have an attribute of the kernel's own.
    private func checkMarks() throws {
        let directory = root + "/check"
        let node = directory + "/whiteout"
        defer {
            unlink(node)
            rmdir(directory)
        }
        guard mkdir(directory, 0o700) == 0 || errno == EEXIST else { throw Self.failed("mkdir", directory) }
        let mark = UserNamespace.overlayPrefix + "opaque"
        guard linux_lsetxattr(directory, mark, "y", 1) == 0 else {
            throw Self.failed("setxattr \(mark)", directory)
        }
        guard mknod(node, S_IFCHR, 0) == 0 || errno == EEXIST else { throw Self.failed("mknod c 0 0", node) }
    }

    private static func failed(_ call: String, _ path: String) -> SnapshotError {
        let code = errno
        return code == ENOSPC || code == EDQUOT ? .diskFull(path: path) : .system(call: call, path: path, code: code)
    }

    private func refusal(_ what: String, _ code: Int32) -> NodeError {
        guard code != EPERM || isOverlay || UserNamespace.current != nil else {
            return .root(
                root, what + "; run the node as root with CAP_SYS_ADMIN and CAP_MKNOD (in Docker: --privileged)")
        }
        return .root(
            root,
            what + "; put it on ext4, xfs, btrfs or tmpfs, such as a volume of the container, with --root "
                + "(XDG_STATE_HOME for a build without a node)")
    }

    /// ST_NOEXEC of statvfs(3).
    private static let noExecution: UInt = 8

    private func warnOfMount() {
        var status = statvfs()
        guard statvfs(root, &status) == 0 else { return }
        if status.f_flag & Self.noExecution != 0 {
            logger.warning(
                "\(root) is mounted noexec: steps cannot run programs from cache mounts and bind mounts; remount it with exec"
            )
        }
        let free = UInt64(status.f_bavail) * UInt64(status.f_frsize)
        guard free < DiskMark.lowBytes else { return }
        logger.warning(
            "the disk of \(root) has \(free) bytes free: until it has \(DiskMark.wellBytes), steps go to other nodes; free space or run `peerbuild prune --node NODE`"
        )
    }

    private static func text(_ code: Int32) -> String { String(cString: strerror(code)) }

    // MARK: The file system

    private var fileSystem: String {
        let resolved = realpath(root, nil)
        defer { free(resolved) }
        let path = resolved.map { String(cString: $0) } ?? root
        let type = KernelText.content(of: "/proc/self/mountinfo").flatMap { Self.fileSystem(of: path, in: $0) }
        return type == "overlay" ? "overlay, which a container's own files are on," : type ?? "its file system"
    }

    private var isOverlay: Bool { fileSystem.hasPrefix("overlay") }

    /// The type of the file system that a path is on, by the mounts that proc_pid_mountinfo(5) describes.
    static func fileSystem(of path: String, in mounts: String) -> String? {
        var best: (length: Int, type: String)?
        for line in mounts.split(separator: "\n") {
            let fields = line.split(separator: " ")
            guard fields.count > 4, let mark = fields.firstIndex(of: "-"), mark + 1 < fields.count else { continue }
            let point = fields[4] == "/" ? "" : String(fields[4])
            // Of two mounts at one place the later one is seen.
            guard path == point || path.hasPrefix(point + "/"), point.utf8.count >= best?.length ?? 0 else { continue }
            best = (point.utf8.count, String(fields[mark + 1]))
        }
        return best?.type
    }
}
