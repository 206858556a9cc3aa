internal import Files
internal import Foundation
internal import Glibc
internal import HTTP
internal import Interfaces
internal import Processes
internal import Tasks

/// Runs Debian's git so that neither a repository nor this machine's configuration decides what it does.
///
/// Addresses and logins go by the environment: an address can be no option, and no other user of the machine reads them.
struct GitCLI: Sendable {
    static let path = "/usr/bin/git"
    /// The name under which the environment gives git the address of the repository.
    static let remoteName = "source"
    static let addressSetting = "remote.\(remoteName).url"
    /// Other variables of the node that git needs for its way to the network.
    private static let inheritedVariables = [
        "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "ALL_PROXY", "http_proxy", "https_proxy", "no_proxy", "all_proxy",
        "GIT_SSL_CAINFO", "GIT_SSL_CAPATH", "SSL_CERT_FILE", "SSL_CERT_DIR",
    ]
    /// What a repository could otherwise decide, and bounds for servers that hang.
    private static let settings = [
        ("core.hooksPath", "/dev/null"), ("core.fsmonitor", "false"), ("core.logAllRefUpdates", "false"),
        ("gc.auto", "0"), ("maintenance.auto", "false"), ("fetch.recurseSubmodules", "false"),
        ("advice.detachedHead", "false"), ("init.defaultBranch", "master"),
        // Bytes a second, and the seconds for which a server may stay below that.
        ("http.lowSpeedLimit", "1"), ("http.lowSpeedTime", "60"),
    ]
    private static let stderrBytesMax = 16 << 10

    /// Protocols that may be used, of git's names for them.
    var protocols = "http:https:ssh:git"
    /// The same for the remote itself, which may be a bundle on this node.
    var remoteProtocols: String?
    var settings: [(String, String)] = []
    var environment: [String] = []
    /// Gets what git says while it works.
    var onOutput: @Sendable (ArraySlice<UInt8>) -> Void = { _ in }

    /// The same login for another repository.
    func reading(_ remote: GitRemote) -> GitCLI {
        var program = self
        program.remoteProtocols = nil
        program.settings.removeAll { $0.0 == Self.addressSetting }
        program.settings.append((Self.addressSetting, remote.url))
        return program
    }

    /// For what reads the remote itself.
    var forRemote: GitCLI {
        var program = self
        program.protocols = remoteProtocols ?? protocols
        return program
    }

    /// What git is asked to do, and how long it may take.
    struct Work: Sendable {
        /// For messages: `fetch`, `read the refs of`.
        var action: String
        var remote: GitRemote
        var limits: WatchedProgram.Limits

        private init(_ action: String, _ remote: GitRemote, timeout: Duration, idleTimeout: Duration) {
            (self.action, self.remote) = (action, remote)
            limits = .init(total: timeout, silence: idleTimeout, outputBytesMax: 8 << 20)
        }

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

    /// Runs `git ARGUMENTS` and gives what it prints.
    ///
    /// - Throws: `GitError` with git's own words; `CancellationError`.
    @discardableResult
    func run(_ arguments: [String], in directory: String, _ work: Work) async throws -> [UInt8] {
        guard access(Self.path, X_OK) == 0 else { throw GitError.programMissing(Self.path, package: "git") }
        return try await runTool([Self.path] + arguments, in: directory, work)
    }

    /// Runs another program under the same rules: its path, then its arguments.
    @discardableResult
    func runTool(_ command: [String], in directory: String, _ work: Work) async throws -> [UInt8] {
        let program = WatchedProgram(
            // Files of a tree have the same modes on every node.
            command: ["/bin/sh", "-c", "umask 022 && exec \"$0\" \"$@\""] + command,
            environment: variables(for: work.remote), directory: directory, limits: work.limits)
        let cancellation = try CancellationSignal()
        let (end, output, stderr) = try await withTaskCancellationHandler {
            try await BlockingThread.run { [onOutput] in
                var stderr: [UInt8] = []
                let (end, output) = try program.run(cancellation: cancellation) { piece in
                    onOutput(piece)
                    stderr = (stderr + piece).suffix(Self.stderrBytesMax)
                }
                return (end, output, stderr)
            }
        } onCancel: {
            cancellation.raise()
        }
        switch end {
        case .exited(0): return output
        case .exited:
            throw GitError.failed(
                action: work.action, remote: work.remote.shownURL, stderr: work.remote.masked(GitOutputParser.errorOutput(stderr)))
        case .cancelled: throw CancellationError()
        case .late, .silent:
            let limit = end == .late ? work.limits.total : work.limits.silence
            throw GitError.stopped(
                action: work.action, remote: work.remote.shownURL,
                why: "git \(end == .late ? "did not finish within" : "printed nothing for") \(limit.components.seconds) s; "
                    + "check the repository's server and the network of the node")
        case .tooLong:
            throw GitError.stopped(
                action: work.action, remote: work.remote.shownURL,
                why: "git printed more than \(work.limits.outputBytesMax >> 20) MiB")
        }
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
            let host = address.host.filter { $0 != "[" && $0 != "]" }
            variables["no_proxy"] = others == "*" ? "*" : host + (others.map { "," + $0 } ?? "")
        }
        return variables
    }

    private func variables(for remote: GitRemote) -> [String] {
        var variables = [
            "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C", "HOME=/nonexistent",
            "GIT_CONFIG_NOSYSTEM=1", "GIT_CONFIG_GLOBAL=/dev/null", "GIT_ATTR_NOSYSTEM=1", "GIT_TERMINAL_PROMPT=0",
            "GIT_ASKPASS=/bin/false", "GIT_NO_REPLACE_OBJECTS=1", "GIT_ALLOW_PROTOCOL=" + protocols,
        ]
        variables += Self.networkVariables(for: remote, in: ProcessInfo.processInfo.environment).map { "\($0)=\($1)" }
        let all = Self.settings + settings
        variables.append("GIT_CONFIG_COUNT=\(all.count)")
        for (index, setting) in all.enumerated() {
            variables += ["GIT_CONFIG_KEY_\(index)=\(setting.0)", "GIT_CONFIG_VALUE_\(index)=\(setting.1)"]
        }
        return variables + environment
    }
}

/// What git says while it works: lines of text, and lines that it writes anew to tell how far it is.
struct GitOutputParser: Sendable {
    enum Part: Sendable, Hashable {
        case line(String)
        /// `Receiving objects:  45% (9/20)`.
        case progress(String, current: Int64, total: Int64)
    }

    private static let lineBytesMax = 4096
    private var rest: [UInt8] = []

    /// Takes the next piece and gives what is complete by now.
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
        guard let percent = text.firstRange(of: "% ("), let colon = text[..<percent.lowerBound].lastIndex(of: ":")
        else {
            return .line(String(text))
        }
        let numbers = text[percent.upperBound...].prefix { $0 != ")" }.split(separator: "/").map { Int64($0) }
        guard numbers.count == 2, let current = numbers[0], let total = numbers[1] else { return .line(String(text)) }
        return .progress(String(text[..<colon]), current: current, total: total)
    }

    /// The lines that say why git failed.
    static func errorOutput(_ bytes: [UInt8]) -> String {
        var parser = GitOutputParser()
        return parser.parse(bytes[...] + [10]).compactMap { if case .line(let line) = $0 { line } else { nil } }
            .suffix(20).joined(separator: "\n")
    }
}
