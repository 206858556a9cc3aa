internal import Files
internal import Foundation
internal import Glibc
package import Interfaces
internal import Processes
internal import Tasks

/// Forwards a client's SSH agent to a program that the node runs, such as git.
package enum ForwardedSSHAgent {
    /// Runs `body` with the path of a socket for the agent `id`, which only the node's user can open.
    package static func withSocket<Value: Sendable>(
        _ id: String, of session: any StepSession, _ body: @escaping @Sendable (_ socket: String) async throws -> Value
    ) async throws -> Value {
        // Use the temporary directory, because socket paths are limited to 107 bytes.
        let directory = NSTemporaryDirectory() + "peerbuild-agent-" + UUID().uuidString
        try FileManager.default.createDirectory(
            atPath: directory, withIntermediateDirectories: false, attributes: [.posixPermissions: 0o700])
        defer { FileTree.remove(directory) }
        let socket = try SSHSocket(
            directory: directory, name: "s", options: (uid: getuid(), gid: getgid(), mode: 0o600), agentID: id)
        let isOver = try CancellationSignal()
        let forwarder = SSHForwarder()
        return try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { await forwarder.serve(session) }
            group.addTask {
                try await BlockingThread.run {
                    while isOver.waitForInput(on: socket.listener) { forwarder.accept(from: socket) }
                    forwarder.finish()
                }
            }
            defer { isOver.raise() }
            return try await body(socket.path)
        }
    }
}
