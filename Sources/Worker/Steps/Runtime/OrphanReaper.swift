internal import Files
internal import Glibc
internal import Processes
internal import Synchronization

/// A small process that kills the node's containers when the node dies: nobody would take their results.
///
/// It waits for the end of a pipe that only the node holds. A signal at the parent's death would reach the runtime, not its
/// container. The next start removes what is left.
final class OrphanReaper: Sendable {
    /// Goes on in the background, so that the node's children are its steps only; a line dismisses it.
    ///
    /// A runtime may start its container during the first round.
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

    /// Starts the process unless it is there; on a machine without a shell containers live until the node's next start.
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

    /// Has the process end without doing anything.
    func dismiss() {
        guard let pipe = pipe.withLock({ $0.take() }) else { return }
        _ = write(pipe.writing.number, "\n", 1)
    }
}
