internal import Files
internal import Glibc

/// Finds the background processes that outlive a step without a PID namespace or a cgroup of its own.
///
/// The runtime is the subreaper of its step. When it exits, the step's remaining processes are adopted by a process outside
/// the node's user namespace, which distinguishes them from the processes of running steps.
enum OrphanedProcesses {
    /// Scans of `/proc`, 10 ms apart. Each scan kills one generation, whose children are then orphans too.
    private static let roundsMax = 300

    /// Kills the orphans of all steps that have ended, and waits until they are gone.
    static func killAll() {
        guard let user = namespace("user", of: getpid()), let mounts = namespace("mnt", of: getpid()) else { return }
        for _ in 0..<roundsMax {
            let orphans = (DirectoryListing.names("/proc") ?? []).compactMap { pid_t($0) }.filter { pid in
                guard namespace("user", of: pid) == user, namespace("mnt", of: pid) != mounts,
                    let first = parent(of: pid)
                else { return false }
                // A parent that has just exited has no namespace either, so check that it is still the parent.
                return namespace("user", of: first) != user && parent(of: pid) == first
            }
            if orphans.isEmpty { return }
            for pid in orphans { kill(pid, SIGKILL) }
            poll(nil, 0, 10)
        }
    }

    private static func namespace(_ kind: String, of pid: pid_t) -> ino_t? {
        var status = stat()
        return stat("/proc/\(pid)/ns/\(kind)", &status) == 0 ? status.st_ino : nil
    }

    private static func parent(of pid: pid_t) -> pid_t? {
        // "PID (NAME) STATE PARENT ...", and the name may contain any character.
        let fields = FileDescriptor.text(at: "/proc/\(pid)/stat")?.utf8.split(separator: UInt8(ascii: ")")).last
        return fields?.split(separator: UInt8(ascii: " ")).dropFirst().first
            .flatMap { pid_t(String(decoding: $0, as: UTF8.self)) }
    }
}
