internal import Files
internal import Glibc
internal import Processes
internal import Synchronization

/// A helper process that kills the node's containers if the node dies.
///
/// It waits for end of file on a pipe that only the node holds. A parent-death signal would reach only the runtime, not
/// its container. The node's next start removes the remaining state.
final class OrphanReaper: Sendable {
    /// Runs in the background, so that the node's only children are its steps; it exits when it reads a line.
    ///
    /// It kills in two rounds, because a runtime may start its container during the first.
    private static let script = """
        trap '' HUP INT TERM
        exec 3<&0
        {
            read -r line && exit
            for round in 1 2; do for note in "$STEPS"/*/\(RunDirectory.cgroupFile); do
                group=; read -r group <"$note"
                case $group in /?*) ;; *) continue ;; esac
                for place in "$ROOT$group" "$ROOT$group"/* "$ROOT"/*"$group" "$ROOT"/*"$group"/*; do
                    while read -r pid; do [ "$pid" -gt 1 ] && kill -9 "$pid"; done <"$place/cgroup.procs"
                done
            done; done
        } <&3 &
        """

    private let pipe = Mutex<Pipe?>(nil)

    deinit { dismiss() }

    /// Starts the process unless it is running; on a host without a shell, containers survive until the node's next
    /// start.
    func watch(_ runDirectory: String) {
        pipe.withLock { kept in
            guard kept == nil, let pipe = try? Pipe(blocksReads: true),
                let shell = try? ChildProcess(
                    ["/bin/sh", "-c", Self.script, "step-warden"],
                    environment: ["STEPS=" + runDirectory, "ROOT=" + Cgroup.root], input: pipe.reading)
            else { return }
            shell.wait()
            kept = pipe
        }
    }

    /// Makes the process exit without killing anything.
    func dismiss() {
        guard let pipe = pipe.withLock({ $0.take() }) else { return }
        _ = write(pipe.writing.number, "\n", 1)
    }
}
