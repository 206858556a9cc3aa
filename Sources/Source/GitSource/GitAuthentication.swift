internal import Files
internal import Foundation
internal import HTTP
internal import Interfaces
internal import OCI
internal import Processes
internal import Worker

/// Configures git with the client's credentials for a repository: a token or header for HTTP, an agent for SSH.
struct GitAuthentication: Sendable {
    let request: GitRequest
    let session: (any StepSession)?
    /// The path of the bundle that replaces the remote, if any.
    let bundlePath: String?
    let limits: HTTPLimits
    var memory: @Sendable () -> SupervisedProgram.MemoryLimit? = { nil }
    /// The `Authorization` header, which `readHeader` sets.
    var header: String?

    /// Runs `body` with an authenticated git; the known hosts file is written to `directory`.
    func use<Value: Sendable>(
        in directory: String, _ body: @escaping @Sendable (GitCLI) async throws -> Value
    ) async throws -> Value {
        var program = GitCLI()
        program.egress = limits.egress
        program.memory = memory
        program.logsCommands = request.logsCommands
        program.settings = [(GitCLI.addressSetting, bundlePath ?? request.remote.url)]
        // Submodules may use SSH even if the repository does not, and must never use this node's keys.
        program.environment += ["GIT_SSH_COMMAND=" + (try sshCommand(in: directory)), "GIT_SSH_VARIANT=ssh"]
        // Names are checked where they are resolved, which also covers redirects and submodules.
        let filter = GitFilter.isNeeded(for: limits) ? try await GitFilter(limits, directory: directory) : nil
        defer { filter?.network.stop() }
        program.filter = filter
        if let bundlePath {
            // The node may lack the blob if it has the commit.
            if try isBundle(at: bundlePath) { program.remoteProtocols = "file" }
            return try await body(program)
        }
        // Behind a proxy, git's connections do not show the destination.
        if request.remote.isHTTP, let url = HTTPAddress(request.remote.url),
            let refusal = limits.egress?.refusal(of: url)
        {
            throw GitError.stopped(action: "fetch remote", remote: request.remote.shownURL, why: refusal)
        }
        if let header {
            program.settings.append(("http.\(request.remote.tokenScope).extraHeader", "Authorization: " + header))
        }
        if let userInfo = request.remote.userInfo {
            // Submodules with relative URLs inherit the repository's credentials; the stored URL omits them.
            let server = request.remote.server
            program.settings.append(
                ("url." + server.replacingOccurrences(of: "://", with: "://\(userInfo)@") + ".insteadOf", server))
        }
        let needsSSH = request.remote.scheme == "ssh"
        guard !needsSSH || FileManager.default.isExecutableFile(atPath: "/usr/bin/ssh") else {
            throw GitError.programMissing("/usr/bin/ssh", package: "openssh-client")
        }
        guard let id = request.sshAgent else { return try await body(program) }
        guard let session, try await session.hasSSHAgent(id) else {
            guard !needsSSH else { throw GitError.noSSHAgent(id) }
            return try await body(program)
        }
        return try await ForwardedSSHAgent.withSocket(id, of: session) { [program] socket in
            var program = program
            program.environment.append("SSH_AUTH_SOCK=" + socket)
            return try await body(program)
        }
    }

    /// Returns false if the file does not exist.
    ///
    /// - Throws: `GitError` if it is not a bundle, because git gives other files meanings that lead to the node's disk.
    private func isBundle(at path: String) throws -> Bool {
        guard let file = FileHandle(forReadingAtPath: path) else { return false }
        defer { try? file.close() }
        // gitformat-bundle(5)
        let start = String(decoding: try file.read(upToCount: 16) ?? Data(), as: UTF8.self)
        guard ["# v2 git bundle\n", "# v3 git bundle\n"].contains(start) else {
            throw GitError.attribute(
                "git.bundle", request.bundle?.identifier ?? "", "it is not a bundle; make it with `git bundle create`")
        }
        return true
    }

    /// The `credentialsHash` of clients without credentials.
    private static let anonymous = "nobody"

    var isAnonymous: Bool { credentialsHash() == Self.anonymous }

    /// Returns a value that is equal only for equal credentials.
    func credentialsHash() -> String {
        // Only the server knows what an SSH agent's keys may read.
        guard request.sshAgent == nil else { return UUID().uuidString }
        guard bundlePath == nil, request.remote.isHTTP else { return Self.anonymous }
        let secrets = [request.remote.userInfo, header].map { $0 ?? "" }
        return secrets == ["", ""] ? Self.anonymous : Digest.of(secrets.joined(separator: "\n").utf8).hex
    }

    /// Builds the `Authorization` header from the client's secrets, which may differ at each call.
    ///
    /// Host-specific secrets take precedence, and a header precedes a token.
    mutating func readHeader() async throws {
        guard let session, bundlePath == nil, request.remote.isHTTP else { return }
        for suffix in ["." + request.remote.host, ""] {
            if let name = request.headerSecret, let secret = try await session.secret(name + suffix) {
                header = try Self.plain(secret, name + suffix)
                return
            }
            if let name = request.tokenSecret, let token = try await session.secret(name + suffix) {
                let userInfo = "x-access-token:" + (try Self.plain(token, name + suffix))
                header = "basic " + Data(userInfo.utf8).base64EncodedString()
                return
            }
        }
    }

    /// Converts a secret to a single line; secret files often end with a newline.
    private static func plain(_ secret: [UInt8], _ name: String) throws(GitError) -> String {
        let text = String(decoding: secret, as: UTF8.self).trimmingCharacters(in: .whitespacesAndNewlines)
        guard !text.unicodeScalars.contains(where: { $0.value < 0x20 || $0.value == 0x7f }) else {
            throw .attribute("secret", name, "it has several lines; pass a token or a single header")
        }
        return text
    }

    /// Builds an SSH command that authenticates only with the client's agent, never with the node's keys.
    private func sshCommand(in directory: String) throws -> String {
        let common =
            "ssh -F /dev/null -o IdentityFile=none -o BatchMode=yes -o ConnectTimeout=30 -o ServerAliveInterval=30"
        guard let hosts = request.knownHosts else {
            return common + " -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR"
        }
        let path = directory + "/known-hosts"
        try Data((hosts + "\n").utf8).write(to: URL(fileURLWithPath: path))
        return common
            + " -o StrictHostKeyChecking=yes -o GlobalKnownHostsFile=/dev/null -o 'UserKnownHostsFile=\"\(path)\"'"
    }
}
