internal import ClusterModel
internal import Execution
internal import Files
internal import Glibc
internal import Logging
internal import Snapshots
internal import Tasks

/// Checks that the root directory's file system supports overlayfs layers.
///
/// It tries the operations that overlayfs needs. The file system's type is used only in messages.
struct FileSystemCheck {
    let root: String
    let snapshots: SnapshotStore
    let logger: Logger

    /// - Throws: `NodeError.root` with a remedy, if steps could never run here.
    func run() throws {
        do {
            snapshots.discard(try snapshots.prepare(over: .scratch, chargedTo: .node))
            try checkWhiteouts()
        } catch SnapshotError.diskFull {
            // The node can still coordinate builds, serve its cache and be pruned.
        } catch SnapshotError.system(let call, _, let code) {
            throw refusal("\(fileSystem) cannot hold layers (\(call): \(String(cString: strerror(code))))", code)
        }
        warnAboutMount()
    }

    /// Checks whiteouts, which are device nodes, and opaque directories, which have a special extended attribute.
    private func checkWhiteouts() throws {
        let directory = root + "/check"
        let node = directory + "/whiteout"
        defer {
            unlink(node)
            rmdir(directory)
        }
        guard mkdir(directory, 0o700) == 0 || errno == EEXIST else { throw Self.failed("mkdir", directory) }
        let mark = UserNamespace.overlayPrefix + "opaque"
        do { try ExtendedAttributes.set(mark, to: Array("y".utf8), at: directory, shown: directory) } catch {
            throw Self.failed("setxattr \(mark)", directory, code: error.code)
        }
        guard mknod(node, S_IFCHR, 0) == 0 || errno == EEXIST else { throw Self.failed("mknod c 0 0", node) }
    }

    private static func failed(_ call: String, _ path: String, code: Int32 = errno) -> SnapshotError {
        code == ENOSPC || code == EDQUOT ? .diskFull(path: path) : .system(call: call, path: path, code: code)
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

    private func warnAboutMount() {
        var status = statvfs()
        guard statvfs(root, &status) == 0 else { return }
        if status.f_flag & Self.noExecution != 0 {
            logger.warning(
                "\(root) is mounted noexec: steps cannot run programs from cache mounts and bind mounts; remount it with exec"
            )
        }
        let free = UInt64(status.f_bavail) * UInt64(status.f_frsize)
        guard free < DiskWatermark.lowBytes else { return }
        logger.warning(
            "the disk of \(root) has \(free) bytes free: until it has \(DiskWatermark.recoveredBytes), steps are scheduled on other nodes; free space or run `peerbuild prune --node NODE`"
        )
    }

    // MARK: The file system

    private var fileSystem: String {
        let type = MountTable.fileSystemType(of: root)
        return type == "overlay" ? "overlay (a container's root file system)" : type ?? "its file system"
    }

    private var isOverlay: Bool { fileSystem.hasPrefix("overlay") }
}
