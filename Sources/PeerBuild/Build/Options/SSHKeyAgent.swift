internal import Client
internal import Foundation
internal import Synchronization

/// An `ssh-agent` for `--ssh ID=KEYFILE` that runs as long as this process.
enum SSHKeyAgent {
    /// The time for loading the keys on an overloaded machine.
    private static let startTimeout = Duration.seconds(120)
    /// Each agent exits when its standard input closes.
    private static let agents = Mutex<[ClientProgram]>([])

    /// Starts an agent with the keys, and returns its socket in `directory`.
    static func start(keys: [String], in directory: String) throws -> String {
        let socket = directory + "/agent"
        // ssh-add rejects key files that others can read, except on standard input. buildx accepts such files.
        let script = #"for key; do ssh-add -q - <"$key" || exit; done; echo ready; exec cat >/dev/null 2>&1"#
        let command = ["ssh-agent", "-a", socket, "sh", "-c", script, "sh"] + keys
        let agent = try ClientProgram(["sh", "-c", #"exec "$@" 2>&1"#, "sh"] + command, timeout: startTimeout)
        let answer: String
        do { answer = try agent.readOutput() } catch { answer = "ssh-add \(error)" }
        guard answer.hasSuffix("ready\n") else {
            throw CommandError(
                "--ssh: cannot load \(keys.joined(separator: ", ")) (\(answer.trimmingCharacters(in: .newlines))); "
                    + "specify private keys without a passphrase, or the socket of an SSH agent")
        }
        agents.withLock { $0.append(agent) }
        return socket
    }
}
