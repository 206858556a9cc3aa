internal import Files
internal import Foundation
internal import Glibc
internal import HTTP
internal import Interfaces
internal import Isolation
internal import Processes
internal import Synchronization
internal import Tasks
internal import Worker

/// Runs git so that neither a repository nor the machine's configuration controls its behaviour.
///
/// URLs and credentials are passed in the environment, where a URL cannot be mistaken for an option and other users
/// cannot read them.
struct GitCLI: Sendable {
    static let path = "/usr/bin/git"
    /// The name of the remote that the environment configures.
    static let remoteName = "source"
    static let addressSetting = "remote.\(remoteName).url"
    /// The node's environment variables that git needs for network access.
    private static let inheritedVariables = [
        "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "ALL_PROXY", "http_proxy", "https_proxy", "no_proxy", "all_proxy",
        "GIT_SSL_CAINFO", "GIT_SSL_CAPATH", "SSL_CERT_FILE", "SSL_CERT_DIR",
    ]
    /// Settings that disable repository-controlled behaviour and time out stalled servers.
    private static let settings = [
        ("core.hooksPath", "/dev/null"), ("core.fsmonitor", "false"), ("core.logAllRefUpdates", "false"),
        ("gc.auto", "0"), ("maintenance.auto", "false"), ("fetch.recurseSubmodules", "false"),
        ("advice.detachedHead", "false"), ("init.defaultBranch", "master"),
        // Abort a transfer that stays below 1 byte per second for 60 seconds.
        ("http.lowSpeedLimit", "1"), ("http.lowSpeedTime", "60"),
    ]
    private static let stderrBytesMax = 16 << 10
    private static let memoryHint =
        "git may have run out of memory; in untrusted scopes it has half of the node's --step-memory-untrusted"

    /// The allowed protocols, in the format of `GIT_ALLOW_PROTOCOL`.
    var protocols = "http:https:ssh:git"
    /// The protocols allowed for the remote itself, which may be a bundle on this node.
    var remoteProtocols: String?
    var settings: [(String, String)] = []
    var environment: [String] = []
    /// Checks each connection of git and its helpers, which covers all protocols, redirects and submodules.
    var egress: EgressPolicy?
    /// Replaces the node's network; it applies the egress policy and uses the node's proxy itself.
    var filter: GitFilter?
    /// Returns the limit for one run; it may block.
    var memory: @Sendable () -> SupervisedProgram.MemoryLimit? = { nil }
    /// Receives git's standard error while it runs.
    var onOutput: @Sendable (ArraySlice<UInt8>) -> Void = { _ in }
    /// Whether `onOutput` also receives each command, whose arguments have no credentials.
    var logsCommands: Bool = false

    /// Returns a git with the same credentials for another repository.
    func reading(_ remote: GitRemote) -> GitCLI {
        var program = self
        program.remoteProtocols = nil
        program.settings.removeAll { $0.0 == Self.addressSetting }
        program.settings.append((Self.addressSetting, remote.url))
        return program
    }

    /// The configuration for commands that read the remote itself.
    var forRemote: GitCLI {
        var program = self
        program.protocols = remoteProtocols ?? protocols
        return program
    }

    /// The description and timeouts of a git command.
    struct Work: Sendable {
        /// The action for error messages, such as `fetch remote`.
        var action: String
        var remote: GitRemote
        var limits: SupervisedProgram.Limits

        private init(_ action: String, _ remote: GitRemote, timeout: Duration, idleTimeout: Duration) {
            self.action = action
            self.remote = remote
            limits = .init(timeout: timeout, idleTimeout: idleTimeout, outputBytesMax: 8 << 20)
        }

        /// Creates the error for work that cannot be completed.
        func stopped(_ why: String) -> GitError { .stopped(action: action, remote: remote.shownURL, why: why) }

        /// Work in a local repository.
        static func local(_ action: String, _ remote: GitRemote) -> Work {
            Work(action, remote, timeout: .seconds(1800), idleTimeout: .seconds(1800))
        }

        /// A short request to the server.
        static func query(_ action: String, _ remote: GitRemote) -> Work {
            Work(action, remote, timeout: .seconds(90), idleTimeout: .seconds(90))
        }

        /// A transfer, during which git prints its progress.
        static func transfer(_ action: String, _ remote: GitRemote) -> Work {
            Work(action, remote, timeout: .seconds(7200), idleTimeout: .seconds(300))
        }
    }

    /// Runs `git ARGUMENTS` and returns its standard output.
    ///
    /// - Throws: `GitError` with git's error output; `CancellationError`.
    @discardableResult
    func run(_ arguments: [String], in directory: String, _ work: Work) async throws -> [UInt8] {
        guard access(Self.path, X_OK) == 0 else { throw GitError.programMissing(Self.path, package: "git") }
        let line: String = logsCommands ? (["+ git"] + arguments).joined(separator: " ") + "\n" : ""
        if logsCommands { onOutput(ArraySlice(line.utf8)) }
        do {
            return try await runTool([Self.path] + arguments, in: directory, work)
        } catch GitError.failed(let action, let remote, let stderr) {
            // The lookup of a ref has no log.
            throw GitError.failed(action: action, remote: remote, stderr: line + stderr)
        }
    }

    /// Runs another program with the same environment and timeouts; `command` starts with its path.
    @discardableResult
    func runTool(_ command: [String], in directory: String, _ work: Work) async throws -> [UInt8] {
        // A fixed umask gives files the same modes on every node.
        let command = ["/bin/sh", "-c", "umask 022 && exec \"$0\" \"$@\""] + command
        let (environment, limits) = (variables(for: work.remote), work.limits)
        let cancellation = try CancellationSignal()
        let refusal = Mutex<String?>(nil)
        let allows = try connectionCheck(for: work) { text in refusal.withLock { $0 = text } }
        let (end, output, stderr) = try await withTaskCancellationHandler {
            let run = { @Sendable [onOutput, memory] () throws -> (SupervisedProgram.End, [UInt8], [UInt8]) in
                var stderr: [UInt8] = []
                let (end, output) = try SupervisedProgram.run(
                    command, environment: environment, directory: directory, limits: limits, memory: memory(),
                    cancellation: cancellation,
                    allowsConnection: allows
                ) { piece in
                    onOutput(piece)
                    stderr = (stderr + piece).suffix(Self.stderrBytesMax)
                }
                return (end, output, stderr)
            }
            return try await BlockingThread.run { [filter] in try filter?.network.namespace.run(run) ?? run() }
        } onCancel: {
            cancellation.raise()
        }
        switch end {
        case .exited(0): return output
        case .exited(let code):
            let text = work.remote.masked(GitOutputParser.errorOutput(stderr))
            let lacksMemory = code == 128 + SIGKILL || ["Out of memory", "signal 9"].contains { text.contains($0) }
            let lines = [
                text, refusal.withLock { $0 }, filter?.refusal, lacksMemory ? Self.memoryHint : nil,
            ]
            throw GitError.failed(
                action: work.action, remote: work.remote.shownURL,
                stderr: lines.compactMap(\.self).joined(separator: "\n"))
        case .cancelled: throw CancellationError()
        case .timedOut, .idleTimedOut:
            let limit = end == .timedOut ? work.limits.timeout : work.limits.idleTimeout
            throw work.stopped(
                "git \(end == .timedOut ? "did not finish within" : "printed nothing for") \(limit.components.seconds) s; "
                    + "check the repository's server and the network of the node")
        case .outputTooLarge: throw work.stopped("git printed more than \(work.limits.outputBytesMax >> 20) MiB")
        }
    }

    /// Returns the check for each `sockaddr` that git connects to, which passes its refusals to `report`.
    private func connectionCheck(
        for work: Work, report: @escaping @Sendable (String) -> Void
    ) throws(GitError) -> (@Sendable (UnsafeRawPointer?) -> Bool)? {
        guard let egress, filter == nil else { return nil }
        guard ChildProcess.canSuperviseConnections else {
            if egress.allowsMetadata { return nil }
            throw work.stopped(Self.unchecked("install a seccomp listener"))
        }
        return { address in
            guard let address else {
                let isAllowed = egress.allowsMetadata && egress.allowsLoopback
                if !isAllowed { report(Self.unchecked("call process_vm_readv")) }
                return isAllowed
            }
            guard let refusal = egress.refusal(ofSocketAddress: address) else { return true }
            report(refusal)
            return false
        }
    }

    private static func unchecked(_ action: String) -> String {
        "the node cannot check the connections of git, because it may not \(action); "
            + "to run git unchecked, start the node with --allow-cloud-metadata"
    }

    /// The node's proxy and certificate settings, with `SSL_CERT_*` and Go's forms of `NO_PROXY` translated for git.
    static func networkVariables(for remote: GitRemote, in environment: [String: String]) -> [String: String] {
        var variables = environment.filter { inheritedVariables.contains($0.key) && !$0.value.isEmpty }
        let directory = variables["SSL_CERT_DIR"]?.split(separator: ":").first.map(String.init)
        let fallbacks = ["GIT_SSL_CAINFO": variables["SSL_CERT_FILE"], "GIT_SSL_CAPATH": directory]
        variables.merge(fallbacks.compactMapValues(\.self)) { own, _ in own }
        if remote.isHTTP, let address = HTTPAddress(remote.url),
            ProxySettings(environment: environment).excludes(address)
        {
            let others = variables["no_proxy"] ?? variables["NO_PROXY"]
            let host = address.hostName
            variables["no_proxy"] = others == "*" ? "*" : host + (others.map { "," + $0 } ?? "")
        }
        return variables
    }

    private func variables(for remote: GitRemote) -> [String] {
        var variables = [
            "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C", "HOME=/nonexistent",
            "GIT_CONFIG_NOSYSTEM=1", "GIT_CONFIG_GLOBAL=/dev/null", "GIT_ATTR_NOSYSTEM=1", "GIT_TERMINAL_PROMPT=0",
            "GIT_ASKPASS=/bin/false", "GIT_NO_REPLACE_OBJECTS=1", "GIT_ALLOW_PROTOCOL=" + protocols,
            // Git answers a server's `Negotiate` challenge with the Kerberos ticket of its user.
            "KRB5CCNAME=FILE:/dev/null", "KRB5_CLIENT_KTNAME=FILE:/dev/null",
        ]
        var network = Self.networkVariables(for: remote, in: ProcessInfo.processInfo.environment)
        let direct = network["no_proxy"] ?? network["NO_PROXY"]
        if egress?.allowsMetadata == false, direct != "*" {
            // Redirects and submodules must not reach these through a proxy, where the egress policy cannot see them.
            let hosts = [direct].compactMap(\.self) + EgressPolicy.metadataAddresses + EgressPolicy.metadataNames
            network["no_proxy"] = hosts.joined(separator: ",")
        }
        if filter != nil {
            network = network.filter { !$0.key.lowercased().hasSuffix("_proxy") }
            // Every allowed name resolves there, so only the node may try its search domains.
            variables += ["LOCALDOMAIN=", "RES_OPTIONS=ndots:0"]
        }
        variables += network.map { "\($0)=\($1)" }
        let all = Self.settings + settings
        variables.append("GIT_CONFIG_COUNT=\(all.count)")
        for (index, setting) in all.enumerated() {
            variables += ["GIT_CONFIG_KEY_\(index)=\(setting.0)", "GIT_CONFIG_VALUE_\(index)=\(setting.1)"]
        }
        return variables + environment
    }
}

/// Splits git's standard error into text lines and progress updates.
struct GitOutputParser: Sendable {
    enum Part: Sendable, Hashable {
        case line(String)
        /// `Receiving objects:  45% (9/20)`.
        case progress(String, current: Int64, total: Int64)
    }

    private static let lineBytesMax = 4096
    private var rest: [UInt8] = []

    /// Consumes more output and returns the lines that are complete.
    mutating func parse(_ piece: ArraySlice<UInt8>) -> [Part] {
        var parts: [Part] = []
        for byte in piece {
            if byte == 10 || byte == 13 || rest.count >= Self.lineBytesMax {
                if let part = Self.part(rest) { parts.append(part) }
                rest = []
            }
            if byte != 10, byte != 13 { rest.append(byte) }
        }
        return parts
    }

    private static func part(_ bytes: [UInt8]) -> Part? {
        let line = String(decoding: bytes, as: UTF8.self)
        let text = line.drop { $0 == " " }
        guard !text.isEmpty else { return nil }
        // git and libcurl quote the node's proxy URL with its password.
        if let problem = text.firstRange(of: "Invalid proxy URL") ?? text.firstRange(of: "Unsupported proxy") {
            return .line(String(text[..<problem.upperBound]) + "; check the proxy variables of the node")
        }
        guard let percent = text.firstRange(of: "% ("), let colon = text[..<percent.lowerBound].lastIndex(of: ":")
        else {
            return .line(String(text))
        }
        let numbers = text[percent.upperBound...].prefix { $0 != ")" }.split(separator: "/").map { Int64($0) }
        guard numbers.count == 2, let current = numbers[0], let total = numbers[1] else { return .line(String(text)) }
        return .progress(String(text[..<colon]), current: current, total: total)
    }

    /// Extracts the last 20 text lines, which explain a failure.
    static func errorOutput(_ bytes: [UInt8]) -> String {
        var parser = GitOutputParser()
        return parser.parse(bytes[...] + [10]).compactMap { if case .line(let line) = $0 { line } else { nil } }
            .suffix(20).joined(separator: "\n")
    }
}
