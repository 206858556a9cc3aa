internal import Files
internal import Glibc
internal import Processes
internal import Synchronization

/// A small process that kills the node's containers when the node dies: nobody would take their results.
///
/// It waits for the end of a pipe that only the node holds. A signal at the parent's death would reach the runtime, not its
/// container. The next start removes what is left.
final class StepWarden: Sendable {
    /// `$1` is the run directory, `$2` the root of the control groups.
    ///
    /// A runtime may start its container during the first round.
    private static let script = """
        trap '' HUP INT TERM
        read -r nothing
        for round in 1 2; do for note in "$1"/*/\(RunDirectory.groupFile); do
            group=; read -r group <"$note"
            case $group in /?*) ;; *) continue ;; esac
            for place in "$2$group" "$2$group"/* "$2"/*"$group" "$2"/*"$group"/*; do
                while read -r pid; do [ "$pid" -gt 1 ] && kill -9 "$pid"; done <"$place/cgroup.procs"
            done
        done; done
        """

    private let running = Mutex<(pipe: Pipe, process: ChildProcess)?>(nil)

    deinit { dismiss() }

    /// Starts the process unless it is there; on a machine without a shell containers live until the node's next start.
    func watch(_ runDirectory: String) {
        running.withLock { watch in
            guard watch == nil, let pipe = try? Pipe(), fcntl(pipe.reading.number, F_SETFL, 0) == 0,
                let sink = try? FileDescriptor.open("/dev/null", O_WRONLY),
                let process = try? ChildProcess.start(
                    .init(
                        command: ["/bin/sh", "-c", Self.script, "step-warden", runDirectory, ControlGroups.root],
                        directory: "/", standardInput: pipe.reading, standardOutput: sink, standardError: sink))
            else { return }
            watch = (pipe, process)
        }
    }

    /// Ends the process before it does anything.
    func dismiss() {
        running.withLock { watch in
            watch?.process.kill()
            _ = watch?.process.wait()
            watch = nil
        }
    }
}
