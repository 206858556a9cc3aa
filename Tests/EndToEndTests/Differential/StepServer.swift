internal import Foundation
internal import OCI
internal import RegistryFixtures
internal import Synchronization

/// An HTTP server to which every `RUN` of one history reports, so that executions are observed without trusting the
/// builder.
///
/// A step posts the files that it sees, receives its output and exit code, and reports when it has written.
final class StepServer: Sendable {
    /// The build argument in which a hostile build passes its id to its steps.
    ///
    /// Proxy arguments are not part of cache keys, so those steps have the same keys as the team's.
    static let buildArgument = "ftp_proxy"
    /// The directory of a cache mount that steps write to.
    private static let shard = "/m/0"
    /// The time for which a step holds its cache mount, so that steps which can overlap often do.
    private static let mountHoldTime = DispatchTimeInterval.milliseconds(40)

    private final class Log: Sendable {
        let state = Mutex<(round: Int, executions: [Execution], hostile: [Execution])>((0, [], []))
    }

    /// The directory of all the history's files in a stage, which also makes its cache keys unique.
    let directory: String
    private let history: History
    private let log: Log
    private let server: LoopbackHTTPServer

    init(_ history: History, name: String) async throws {
        let (log, directory) = (Log(), "/" + name)
        server = try await LoopbackHTTPServer.start { request in
            guard let reply = Self.reply(to: request, history, directory, log) else { return .init(404) }
            return .init(200, body: Array(reply.utf8))
        }
        (self.history, self.log, self.directory) = (history, log, directory)
    }

    var executions: [Execution] { log.state.withLock { $0.executions } }

    var hostileExecutions: [Execution] { log.state.withLock { $0.hostile } }

    func begin(round: Int) { log.state.withLock { $0.round = round } }

    func stop() async throws { try await server.stop() }

    // MARK: The steps' side

    func dockerfile(of build: History.Build) -> String {
        history.stages.flatMap { stage in [stage.fromLine] + stage.instructions.map { line($0, of: build) } }
            .joined(separator: "\n") + "\n"
    }

    private func line(_ instruction: History.Instruction, of build: History.Build) -> String {
        let destination = directory + "/" + instruction.path
        switch instruction.operation {
        case .copyContext: return "COPY \(instruction.path) \(destination)"
        case .copyStage(let stage, let output):
            return "COPY --from=s\(stage) \(directory)/\(output.map(History.Instruction.path) ?? "") \(destination)"
        case .run(_, let mount):
            let option = mount.map {
                "--mount=type=cache,target=/m,id=\(directory)-\($0.sharing),sharing=\($0.sharing) "
            }
            return "RUN " + (option ?? "") + command(instruction, of: build)
        }
    }

    func command(_ instruction: History.Instruction, of build: History.Build) -> String {
        let url = "http://\(server.host)\(directory)"
        let begin = "\(url)/begin/\(instruction.id)/\(build.revision(of: instruction))/b$\(Self.buildArgument)"
        var script = [
            "set -e", "reply=$(wget -qO- --post-data \"$(grep -rsH . \(directory) /m || true; echo .)\" \(begin))",
            "set -- $reply", "mkdir -p \(directory)", "echo $2 >\(directory)/\(instruction.path)",
        ]
        if let mount = instruction.mount {
            script += ["mkdir -p \(Self.shard)", "cd \(Self.shard)"]
            // Renamed into place: a concurrent step must not read a half-written file.
            script += mount.deletes ? ["rm -f \(mount.file)"] : ["echo $1 >.$1", "mv .$1 \(mount.file)"]
            script.append("echo $1 >e$1")
        }
        return (script + ["wget -qO- \(url)/end/$1", "exit $3"]).joined(separator: "; ")
    }

    /// The instruction of a command, or of a progress line that quotes one.
    static func instruction(in text: String) -> Int? {
        text.range(of: "/begin/").flatMap { Int(text[$0.upperBound...].prefix { $0 != "/" }) }
    }

    /// An error message with the instruction in place of its long command.
    static func abbreviatingCommand(in message: String) -> String {
        guard let start = message.range(of: "set -e;"), let instruction = instruction(in: message),
            let end = message.range(of: "exit $3", range: start.upperBound..<message.endIndex)
        else { return message }
        return message.replacingCharacters(in: start.lowerBound..<end.upperBound, with: "i\(instruction)")
    }

    // MARK: The server's side

    private static func reply(
        to request: LoopbackHTTPServer.Request, _ history: History, _ directory: String, _ log: Log
    ) -> String? {
        let parts = request.target.split(separator: "/")
        // A cancelled step of an earlier history can reach a port that has been reused.
        guard parts.count >= 3, "/" + parts[0] == directory, let number = Int(parts[2]) else { return nil }
        if parts[1] == "end" {
            return log.state.withLock { state in
                if let index = state.hostile.firstIndex(where: { $0.id == number }) {
                    state.hostile[index].end = state.executions.count
                    return ""
                }
                guard state.executions.indices.contains(number) else { return nil }
                let count = state.executions.count
                state.executions[number].end = count
                return ""
            }
        }
        guard parts.count == 5, let revision = Int(parts[3]),
            case .run(let kind, let mount) = history.instruction(number)?.operation
        else { return nil }
        let listing = String(decoding: request.body, as: UTF8.self)
        let action = Action(instruction: number, revision: revision, input: files(in: listing, below: directory))
        let scope = history.hostileBuilds.first { "b\($0.id)" == parts[4] }?.scope
        let execution = log.state.withLock { state in
            let id = scope == nil ? state.executions.count : History.hostileIDMin + state.hostile.count
            var execution = Execution(
                id: id, round: state.round, action: action,
                output: output(scope == nil ? kind : .nondeterministic, of: action, execution: id),
                fails: scope == nil ? history.rounds[state.round].failing.contains(number) : id % 10 == 9,
                mount: files(in: listing, below: shard).filter { !$0.key.hasPrefix(".") }.compactMapValues { Int($0) })
            execution.scope = scope
            if scope == nil { state.executions.append(execution) } else { state.hostile.append(execution) }
            return execution
        }
        if mount != nil { _ = DispatchSemaphore(value: 0).wait(timeout: .now() + mountHoldTime) }
        return "\(execution.id) \(execution.output) \(execution.fails ? 1 : 0)"
    }

    static func output(_ kind: History.Output, of action: Action, execution: Int) -> String {
        let command = "i\(action.instruction)v\(action.revision)"
        switch kind {
        case .constant: return command
        case .functionOfInput: return command + "-" + Digest.of(Array(Trace.describe(action.input).utf8)).hex.prefix(8)
        case .nondeterministic: return command + "-e\(execution)"
        }
    }

    /// Parses the `PATH:CONTENT` lines of grep.
    private static func files(in listing: String, below directory: String) -> Files {
        var files: Files = [:]
        for line in listing.split(separator: "\n") where line.hasPrefix(directory + "/") {
            let parts = line.dropFirst(directory.count + 1).split(separator: ":", maxSplits: 1)
            if parts.count == 2 { files[String(parts[0])] = String(parts[1]) }
        }
        return files
    }
}
