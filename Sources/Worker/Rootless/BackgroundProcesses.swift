internal import Files
internal import Glibc
internal import Processes

/// Kills what a container's main process leaves running, where there is no PID namespace that would end with it.
///
/// crun is the subreaper of those processes, and does not exit while it has children.
struct BackgroundProcesses {
    /// The longest time that may pass between two calls of `killIfOrphaned`.
    static let intervalMilliseconds: Int32 = 50

    /// The file to which the runtime writes the pid of the main process.
    let pidPath: String
    var mainProcess: pid_t?

    /// Kills the runtime's children once the main process has exited.
    ///
    /// The runtime then adopts their children, which the next call kills.
    mutating func killIfOrphaned(under runtime: ChildProcess) {
        if mainProcess == nil {
            mainProcess = FileDescriptor.text(at: pidPath).flatMap { pid_t($0.filter(\.isNumber)) }
        }
        if let mainProcess, kill(mainProcess, 0) != 0, errno == ESRCH { runtime.killChildren() }
    }
}
