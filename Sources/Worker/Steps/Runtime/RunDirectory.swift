internal import Files
internal import Glibc

/// A tmpfs for the transient state of running steps: bundles, secrets, sockets and the runtime's state.
///
/// Secrets therefore never reach a disk. After a crash, its contents tell the next start what to clean up.
struct RunDirectory {
    let path: String

    /// The runtime's state directory.
    var runtimeState: String { "\(path)/state" }

    private let reaper = OrphanReaper()

    /// The file in a step's bundle that holds the path of its cgroup.
    static let cgroupFile = "cgroup"
    /// The number of attempts, 10 ms apart, to kill the processes that a crash left.
    private static let cleanupRounds = 500

    /// Kills and removes what a crash left at `path`, then mounts a new tmpfs.
    init(path: String) throws(SystemError) {
        self.path = path
        Self.cleanUp(path)
        try makeDirectory(path)
        // No `noexec`: a secret may be a program, and crun 1.8 gives a bind mount the `noexec` flag of its source.
        let flags = UInt(MS_NOSUID | MS_NODEV)
        // `noswap` needs Linux 6.4.
        guard
            mount("tmpfs", path, "tmpfs", flags, "mode=0700,noswap") == 0
                || mount("tmpfs", path, "tmpfs", flags, "mode=0700") == 0
        else { throw SystemError("mount tmpfs at", path, code: errno) }
        try makeDirectory(runtimeState)
    }

    /// Creates a step's bundle directory, and records its cgroup for cleanup after a crash.
    func makeBundle(_ id: String, cgroup: Cgroup) throws(SystemError) -> String {
        reaper.watch(path)
        let bundle = "\(path)/\(id)"
        try makeDirectory(bundle)
        try Self.write(Array(cgroup.path.utf8), to: "\(bundle)/\(Self.cgroupFile)")
        return bundle
    }

    static func write(_ content: [UInt8], to path: String, mode: mode_t = 0o600) throws(SystemError) {
        let number = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW | O_CLOEXEC, mode)
        guard number >= 0 else { throw SystemError("create", path, code: errno) }
        // Override the umask: every user in a step must be able to read /etc/hosts.
        fchmod(number, mode)
        try FileDescriptor(number).writeAll(content, name: path)
    }

    /// Unmounts the tmpfs.
    func close() {
        reaper.dismiss()
        umount2(path, Int32(MNT_DETACH))
        rmdir(path)
    }

    private func makeDirectory(_ path: String) throws(SystemError) {
        guard mkdir(path, 0o700) == 0 || errno == EEXIST else { throw SystemError("mkdir", path, code: errno) }
    }

    private static func cleanUp(_ path: String) {
        for entry in DirectoryListing.names(path) ?? [] {
            let content = try? FileDescriptor.open("\(path)/\(entry)/\(cgroupFile)", O_RDONLY | O_NOFOLLOW)
                .readAll(bytesMax: Int(PATH_MAX), name: cgroupFile)
            guard let content, !content.isEmpty else { continue }
            Cgroup(path: String(decoding: content, as: UTF8.self)).destroy(rounds: cleanupRounds)
        }
        while umount2(path, Int32(MNT_DETACH)) == 0 {}
        FileTree.remove(path)
    }
}
