package import ClusterModel
package import Files

/// A failed operation; the descriptions match the messages that BuildKit's clients expect.
package enum OperationError: Error, Hashable, Sendable {
    /// The step's process exited with a code that is not a valid exit code; 128 + n after signal n.
    case exit(arguments: [String], code: Int32)
    /// The file system of the node's root directory was full while the step ran; `code` is nil if its process succeeded.
    case diskFull(arguments: [String], code: Int32?, path: String, bytesFree: Int64)
    /// The operation exceeded a limit of the node; a file operation has no arguments and no exit code.
    case limitExceeded(LimitViolation, arguments: [String], code: Int32?)
    /// The OCI runtime could not start the step's process; `reason` is the runtime's message.
    case notStarted(arguments: [String], reason: String)
    /// No OCI runtime was found in the searched locations.
    case runtimeMissing(searched: [String])
    /// A path of an operation does not exist in its input.
    case notFound(path: String)
    case secretNotFound(id: String)
    case sshAgentNotFound(id: String)
    case userNotFound(String)
    case groupNotFound(String)
    /// The operation needs an entitlement that the build does not have.
    case entitlementMissing(Entitlement)
    /// The step needs a device that this node does not have; the text says which.
    case deviceMissing(String)
    /// The operation cannot run on a rootless node; the text has the reason and remedy.
    case needsRoot(String)
    /// The step should have had a network, and this node could not give it one; the text has the reason and remedy.
    case noNetwork(String)
    /// The step is for an operating system other than Linux.
    case platformUnsupported(requested: String, host: String)
    /// A system call on the operation's files failed.
    case system(SystemError)
    /// The operation is malformed.
    case invalid(String)
    /// The operation is valid, but this node cannot run it; the text has the reason and remedy.
    case unsupported(String)
}

extension OperationError: CustomStringConvertible {
    package var description: String {
        switch self {
        case .exit(let arguments, let code): Self.processFailed(arguments, "exit code: \(code)")
        case .diskFull(let arguments, let code, let path, let bytesFree):
            Self.processFailed(
                arguments,
                (code.map { "exit code: \($0)" } ?? "its files may be incomplete") + ": no space left on device: "
                    + "\(path) had \(bytesFree > 0 ? "\(bytesFree) bytes" : "no bytes or no inodes") free; free space or prune"
            )
        case .limitExceeded(let limit, let arguments, let code?):
            Self.processFailed(arguments, "exit code: \(code): \(limit)")
        case .limitExceeded(let limit, _, nil): limit.description
        case .notStarted(let arguments, let reason): Self.processFailed(arguments, reason)
        case .runtimeMissing(let searched):
            "no OCI runtime found (searched \(searched.joined(separator: ", ")))"
        case .notFound(let path): "lstat \(path): no such file or directory"
        case .secretNotFound(let id): "secret \(id): not found"
        case .sshAgentNotFound(let id):
            "no SSH key \"\(id)\" forwarded from the client: unset ssh forward key \(id); give it with --ssh \(id)"
        case .userNotFound(let name): "unable to find user \(name): no matching entries in passwd file"
        case .groupNotFound(let name): "unable to find group \(name): no matching entries in group file"
        case .entitlementMissing(let name): "\(name) is not allowed"
        case .deviceMissing(let text), .needsRoot(let text): text
        case .noNetwork(let reason): "the step has no network: \(reason)"
        case .platformUnsupported(let requested, let host):
            "cannot run a step for \(requested) on \(host): steps run on Linux only"
        case .system(let error): error.description
        case .invalid(let text), .unsupported(let text): text
        }
    }

    private static func processFailed(_ arguments: [String], _ reason: String) -> String {
        "process \"\(arguments.joined(separator: " "))\" did not complete successfully: \(reason)"
    }
}

extension OperationError {
    /// Runs `work` and attributes any failed system call to the operation.
    ///
    /// Stores throw their own error types, so their failures are never attributed to the operation.
    static func ofOperation<Value>(_ work: () throws -> Value) throws -> Value {
        do { return try work() } catch let error as SystemError { throw OperationError.system(error) }
    }

    /// Returns the error for a file or output that exceeds `bytesMax`.
    static func tooLarge(_ name: String, bytesMax: Int) -> OperationError {
        .invalid("\(name) is larger than \(bytesMax) bytes")
    }

    /// The exit code of the step's process, which clients receive as `ExitMessage`; nil for other failures.
    package var exitCode: Int32? {
        switch self {
        case .exit(_, let code): code
        case .diskFull(_, let code, _, _), .limitExceeded(_, _, let code): code
        default: nil
        }
    }
}
