internal import Foundation
internal import Synchronization

/// An `ssh-agent` for `--ssh ID=KEYFILE` that runs as long as this process.
enum SSHKeyAgent {
    /// Each agent exits when its pipe closes.
    private static let pipes = Mutex<[Pipe]>([])

    /// Starts an agent with the keys, and returns its socket in `directory`.
    static func start(keys: [String], in directory: String) throws -> String {
        let (process, input, output) = (Process(), Pipe(), Pipe())
        let socket = directory + "/agent"
        // ssh-add rejects key files that others can read, except on standard input. buildx accepts such files.
        let script = #"for key; do ssh-add -q - <"$key" || exit; done; echo ready; exec cat >/dev/null 2>&1"#
        process.executableURL = URL(fileURLWithPath: "/usr/bin/env")
        process.arguments = ["ssh-agent", "-a", socket, "sh", "-c", script, "sh"] + keys
        (process.standardInput, process.standardOutput, process.standardError) = (input, output, output)
        try process.run()
        let answer = String(decoding: try output.fileHandleForReading.readToEnd() ?? Data(), as: UTF8.self)
        guard answer.hasSuffix("ready\n") else {
            throw CommandError(
                "--ssh: cannot load \(keys.joined(separator: ", ")) (\(answer.trimmingCharacters(in: .newlines))); "
                    + "specify private keys, or the socket of an SSH agent")
        }
        pipes.withLock { $0.append(input) }
        return socket
    }
}
