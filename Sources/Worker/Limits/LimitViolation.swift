package import Interfaces

/// A limit of the node or the build that a step or a container has exceeded.
package enum LimitViolation: Hashable, Sendable, CustomStringConvertible {
    /// The container was OOM-killed; `totalBytes` is the limit for all steps, if there is one.
    case memory(totalBytes: Int64?)
    /// The container of an untrusted scope was killed for lack of memory; all of them may use this many bytes.
    case untrustedMemory(Int64)
    /// The container was OOM-killed at the limit that the build requested, in bytes.
    case ownMemory(Int64)
    /// The container wrote more than the disk limit.
    case disk(StepDiskLimit)
    /// The container failed after reaching its PID limit.
    case pids(Int64)
    /// The container exceeded the step timeout.
    case timeout(Duration)
    /// The container exceeded the step timeout of its cache scope.
    case scopeTimeout(Duration)

    /// The limit and the remedy.
    package var description: String {
        switch self {
        case .memory(let bytes?):
            "out of memory: the node allows \(bytes >> 20) MiB for all steps together; make the step use less, "
                + "give the node more memory, or raise its --step-memory-total"
        case .memory(nil): "out of memory: make the step use less, or give the node more memory"
        case .untrustedMemory(let bytes):
            "out of memory: the node allows \(bytes >> 20) MiB for all untrusted steps together, and less while other "
                + "steps need it; make the step use less, or raise the node's --step-memory-untrusted"
        case .ownMemory(let bytes): "out of memory: the build allows \(bytes >> 20) MiB for each step; raise --memory"
        case .disk(let limit):
            limit.shareMessage
                ?? "the step wrote more than the disk limit of \(limit.bytes >> 20) MiB; make it write less, "
                + "or raise the node's --step-disk-limit"
        case .pids(let count):
            "the step could not create a process or thread: it reached the PID limit of \(count); make it start fewer, "
                + "or raise the node's --step-pids-limit"
        case .scopeTimeout(let limit):
            "the step ran longer than its scope's timeout of \(limit.components.seconds) s; "
                + "if it does not hang, have an administrator raise step-timeout in the [scope] table"
        case .timeout(let limit):
            "the step ran longer than the timeout of \(limit.components.seconds) s; "
                + "if it does not hang, raise the node's --step-timeout"
        }
    }
}
