internal import Foundation
internal import Glibc

/// A `peerbuild node` process, with helpers that run client commands against it.
final class TestNode: @unchecked Sendable {  // Used by one test, which runs its parts in order.
    let name: String
    let root: String
    /// Address of the client API.
    let address: String
    private let workspace: Workspace
    private let arguments: [String]
    private let environment: [String: String]
    /// The node's process; replaced by `start`.
    private(set) var process: Command?

    /// The program under test: $PEERBUILD_BINARY, else the one that was built beside the tests.
    static func binary() throws -> String {
        if let path = ProcessInfo.processInfo.environment["PEERBUILD_BINARY"] { return path }
        let programs = [CommandLine.arguments.first, Bundle.main.executablePath].compactMap { $0 }
        for program in programs {
            var directory = URL(fileURLWithPath: program).deletingLastPathComponent()
            for _ in 0..<3 {
                let path = directory.appendingPathComponent("peerbuild").path
                if FileManager.default.isExecutableFile(atPath: path) { return path }
                directory.deleteLastPathComponent()
            }
        }
        throw HarnessFailure("no peerbuild beside \(programs); build it or set PEERBUILD_BINARY")
    }

    /// Describes a node that is not started yet.
    ///
    /// `namespace` is its network namespace, or nil for the test's own. `resolver` is the file that it sees as
    /// resolv.conf. `launcher` is a command prefix, such as that of an `OrdinaryUser`.
    init(
        _ name: String, in workspace: Workspace, bind: String = "127.0.0.1:0", join: [String] = [], keyFile: String?,
        namespace: String? = nil, slots: Int = 2, root: String? = nil, resolver: String? = nil,
        launcher: [String] = [], more: [String] = [], environment: [String: String] = [:]
    ) throws {
        self.environment = ["PEERBUILD_REVOCATION_DIR": "\(workspace.path)/\(name).revocations"].merging(environment) {
            $1
        }
        self.name = name
        self.workspace = workspace
        self.root = root ?? workspace.path + "/" + name
        address = "unix://" + workspace.path + "/" + name + ".sock"
        // `ip netns exec` would hide the cgroups behind a new /sys.
        var arguments = namespace.map { ["nsenter", "--net=/run/netns/\($0)"] } ?? []
        if let resolver {
            // Mount a separate resolv.conf over the machine's, for this process only.
            let script = "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\""
            arguments += ["unshare", "--mount", "--propagation", "slave", "sh", "-c", script, resolver]
        }
        arguments += launcher
        arguments += [try Self.binary(), "node", "--name", name, "--root", self.root, "--addr", address]
        // Most tests do not need a drain on shutdown. `more` may override this.
        arguments += ["--drain-timeout", "0s"]
        arguments += ["--bind", bind, "--slots", "\(slots)"] + join.flatMap { ["--join", $0] } + more
        if let keyFile { arguments += ["--cluster-key-file", keyFile] }
        self.arguments = arguments
    }

    /// The node's log so far.
    var log: String { process.map { $0.output + $0.errors } ?? "" }

    // MARK: Lifecycle

    /// Starts the process, with further seeds, and waits until clients are served.
    func start(joining seeds: [String] = []) async throws {
        try launch(seeds.flatMap { ["--join", $0] })
        try await eventually("node \(name) answers", state: { log }) {
            if process?.isRunning == false { throw HarnessFailure("node \(name) ended: \(log)") }
            // Each query starts a process, so do not ask before the node listens.
            guard FileManager.default.fileExists(atPath: String(address.trimmingPrefix("unix://"))) else {
                return false
            }
            return try await statusIfAnswered() != nil
        }
    }

    /// Starts the process.
    func launch(_ more: [String] = []) throws {
        process = try workspace.start(arguments + more, environment: environment, as: name)
    }

    func send(_ signal: Int32) { process?.send(signal) }

    /// Stops the node's process for a while, as a paused machine would be; its steps go on.
    func freeze(for duration: Duration) async throws {
        send(SIGSTOP)
        defer { send(SIGCONT) }
        try await Task.sleep(for: duration)
    }

    /// Kills the node with SIGKILL.
    func crash() async throws {
        send(SIGKILL)
        try await eventually("the end of node \(name)") { process?.isRunning == false }
    }

    /// Stops the node with SIGTERM and returns its exit status.
    @discardableResult
    func stop() async throws -> Int32 {
        guard let process else { return 0 }
        send(SIGTERM)
        return try await process.end(within: 60).status
    }

    // MARK: Queries

    func command(_ arguments: [String], within seconds: Double = 60) async throws -> Command.Result {
        guard let verb = arguments.first else { throw HarnessFailure("no command") }
        // The address comes last, because a command may have subcommands.
        let all = [try Self.binary(), verb] + arguments.dropFirst() + ["--addr", address]
        return try await workspace.run(all, environment: Self.clientEnvironment, within: seconds)
    }

    private static let clientEnvironment = ["SOURCE_DATE_EPOCH": ""]

    func statusIfAnswered() async throws -> ClusterStatus? {
        let result = try await command(["status", "--format", "json"])
        guard result.status == 0 else { return nil }
        return try JSONDecoder().decode(ClusterStatus.self, from: Data(result.output.utf8))
    }

    func status() async throws -> ClusterStatus {
        guard let status = try await statusIfAnswered() else {
            throw HarnessFailure("node \(name) does not answer: \(log)")
        }
        return status
    }

    /// HOST:PORT of gossip and peer links.
    func peerAddress() async throws -> String {
        guard let member = try await status().members.first(where: { $0.name == name }) else {
            throw HarnessFailure("node \(name) does not list itself")
        }
        return member.address
    }

    /// Explains a build, by default the last one that was submitted to this node.
    func explain(_ reference: String? = nil) async throws -> BuildExplanation {
        let result = try await command(["explain", "--format", "json"] + (reference.map { [$0] } ?? []))
        guard result.status == 0 else { throw HarnessFailure("explain: \(result.errors)") }
        return try JSONDecoder().decode(BuildExplanation.self, from: Data(result.output.utf8))
    }

    func waitForMember(_ name: String, _ state: String, within seconds: Double = 15) async throws {
        try await eventually("\(self.name) sees \(name) \(state)", within: seconds, state: { self.log }) {
            try await status().state(of: name) == state
        }
    }

    /// Cordons the nodes, each through its own API, and waits until this node knows.
    func drain(_ nodes: [TestNode]) async throws {
        for node in nodes {
            let result = try await node.command(["cordon", node.name])
            guard result.status == 0 else { throw HarnessFailure("cordon \(node.name): \(result.errors)") }
            try await eventually("\(name) knows that \(node.name) is drained", state: { log }) {
                try await status().members.first { $0.name == node.name }?.conditions.contains("draining") == true
            }
        }
    }

    // MARK: Builds

    /// Starts `peerbuild build` on a context; `base` in its Dockerfile is the test's base image.
    func startBuild(_ context: String, base: BaseImage, _ more: [String] = []) throws -> Command {
        try workspace.start(
            [try Self.binary(), "build", "--addr", address, "--progress", "plain", "--build-context", base.argument]
                + more + [context],
            environment: Self.clientEnvironment)
    }

    func build(_ context: String, base: BaseImage, _ more: [String] = []) async throws -> Command.Result {
        // On a busy machine, the steps of an untrusted scope may wait for a CPU for a minute.
        try await startBuild(context, base: base, more).end(within: 240)
    }

    /// Runs a build that must succeed.
    @discardableResult
    func mustBuild(_ context: String, base: BaseImage, _ more: [String] = []) async throws -> Command.Result {
        let result = try await build(context, base: base, more)
        guard result.status == 0 else {
            throw HarnessFailure("the build exits \(result.status): \(result.errors)\nlog of \(name): \(log)")
        }
        return result
    }
}
