internal import Client
internal import Foundation
internal import OCI

/// A cluster's addresses and the client's certificate for it, saved under a name as Docker and kubectl do.
struct ClientContext: Codable, Hashable, Sendable {
    /// Where the certificate came from.
    struct Login: Codable, Hashable, Sendable {
        /// The base URL of the HTTP port.
        var url: String
        /// Its CA certificates in PEM form, besides the system's.
        var authority: String?
        /// What gets the next certificate; nil if there is none.
        var renewal: String?
        /// The Unix time from which a command renews the certificate.
        var renewAt = 0
    }

    /// The name that stands for no context: the local node.
    static let defaultName = "default"

    var name: String
    var addresses: [String]
    /// Absolute paths of PEM files.
    var authority: String?
    var certificate: String?
    var key: String?
    var serverName: String?
    var login: Login?
    var learned: LearnedAddresses?

    /// The addresses of the nodes that are likely to be up.
    var likelyAddresses: [String] { learned?.candidates(besides: addresses) ?? addresses }
    /// All addresses, in the order in which they are tried.
    var allAddresses: [String] { likelyAddresses + (learned?.former ?? []) }

    /// Creates a context that is named after a host.
    init(host: String, addresses: [String], tls: NodeConnection.TLS? = nil) {
        let plain = String(host.lowercased().map { Self.isPlain($0) ? $0 : "-" }.drop { ".-".contains($0) }.prefix(200))
        name = plain.isEmpty || plain == Self.defaultName ? "cluster" : plain
        self.addresses = addresses
        func absolute(_ path: String?) -> String? { path.map { URL(filePath: $0).absoluteURL.path } }
        authority = absolute(tls?.authority)
        certificate = absolute(tls?.certificate)
        key = absolute(tls?.key)
        serverName = tls?.serverName
    }

    static func isPlain(_ character: Character) -> Bool {
        character.isASCII && (character.isLetter || character.isNumber || "-_.".contains(character))
    }

    fileprivate mutating func changePaths(_ change: (String) -> String) {
        for path in [\Self.authority, \.certificate, \.key] { self[keyPath: path] = self[keyPath: path].map(change) }
    }

    /// Refers to `ca.pem`, `cert.pem` and `key.pem` in a directory.
    mutating func useFiles(in directory: String) {
        let path = URL(filePath: directory).absoluteURL.path
        authority = path + "/ca.pem"
        certificate = path + "/cert.pem"
        key = path + "/key.pem"
    }
}

/// The user's contexts: a private directory for each, with `context.json`, and a file that names the current one.
struct ContextStore: Sendable {
    /// The variables that tell apart the jobs of GitHub Actions, GitLab CI, Jenkins, Buildkite, CircleCI, Bitbucket
    /// Pipelines, Azure Pipelines and TeamCity.
    private static let jobVariables = [
        "GITHUB_RUN_ID", "GITHUB_RUN_ATTEMPT", "GITHUB_JOB", "RUNNER_NAME", "CI_JOB_ID", "BUILD_TAG",
        "BUILDKITE_JOB_ID", "CIRCLE_WORKFLOW_JOB_ID", "BITBUCKET_STEP_UUID", "BUILD_BUILDID", "SYSTEM_JOBID",
        "TEAMCITY_BUILD_PROPERTIES_FILE",
    ]
    /// The age in seconds at which the contexts of a CI job are deleted; no certificate of a login lasts longer.
    private static let jobSeconds: TimeInterval = 2 * 86_400
    private static let lockTimeout = Duration.seconds(30)
    private static let lockInterval = Duration.milliseconds(50)

    /// The directories that are searched; the first is written to.
    ///
    /// A CI job has one of its own. Jobs on one machine share a user, and must not build with each other's identity.
    private let directories: [String]

    init(environment: [String: String] = ProcessInfo.processInfo.environment) {
        let variables = environment.filter { !$0.value.isEmpty }
        let home = variables["XDG_CONFIG_HOME"] ?? variables["HOME"].map { $0 + "/.config" }
        guard let base = variables["PEERBUILD_CONTEXT_DIR"] ?? home.map({ $0 + "/peerbuild/contexts" }) else {
            directories = []
            return
        }
        var job = Self.jobVariables.compactMap { variables[$0] }.joined(separator: "\n")
        if job.isEmpty, CIJob.isActive(in: environment) { job = CIJob.current?.id ?? ClientBuild.randomID() }
        directories = (job.isEmpty ? [] : [base + "/.jobs/" + Digest.of(job.utf8).hex.prefix(32)]) + [base]
    }

    /// The name of the current context.
    var current: String {
        for directory in directories {
            guard let text = try? String(contentsOfFile: directory + "/.current", encoding: .utf8) else { continue }
            let name = text.trimmingCharacters(in: .whitespacesAndNewlines)
            // A job uses the context that was set up for its runner, but not the login of a person on that machine.
            if directory == directories.first || (try? read(name))?.login == nil { return name }
        }
        return ClientContext.defaultName
    }

    var names: [String] {
        let all = directories.flatMap { (try? FileManager.default.contentsOfDirectory(atPath: $0)) ?? [] }
        return Set(all).filter { directory(of: $0) != nil }.sorted()
    }

    private func directory(of name: String) -> String? {
        guard name.first != ".", name.allSatisfy(ClientContext.isPlain) else { return nil }
        return directories.map { $0 + "/" + name }.first { access($0 + "/context.json", F_OK) == 0 }
    }

    /// Returns nil for `default`.
    func read(_ name: String) throws(CommandError) -> ClientContext? {
        guard name != ClientContext.defaultName else { return nil }
        guard let path = directory(of: name).map({ URL(filePath: $0).absoluteURL.path + "/context.json" }) else {
            throw CommandError("there is no context \"\(name)\"; `peerbuild context ls` lists the contexts")
        }
        guard let data = FileManager.default.contents(atPath: path),
            var context = try? JSONDecoder().decode(ClientContext.self, from: data)
        else {
            throw CommandError("\(path) is damaged or cannot be read; remove it with `peerbuild context rm \(name)`")
        }
        context.name = name
        context.changePaths { $0.hasPrefix("/") ? $0 : path.dropLast("context.json".count) + $0 }
        return context
    }

    /// Saves a context and makes it the current one; it refers to copies of `files`, unless there are none.
    @discardableResult
    func save(
        _ context: ClientContext, files: [(name: String, text: String)] = []
    ) async throws -> ClientContext {
        let directory = try ownDirectory() + "/" + context.name
        var context = context
        if !files.isEmpty { context.useFiles(in: directory) }
        try CertificateFiles.write([], to: directory)
        try await Self.withLock(of: directory) {
            for file in files { try Self.replace(directory + "/" + file.name, with: file.text) }
            try Self.write(context, to: directory)
        }
        try use(context.name)
        return context
    }

    /// Like `save`, for a command that has done its work without: a failure is only a warning.
    func saveOrWarn(_ context: ClientContext, files: [(name: String, text: String)] = []) async {
        do {
            try await save(context, files: files)
            Terminal.printError("peerbuild now uses the context \(context.name).")
        } catch {
            Terminal.printError("warning: saved no context: \(error)")
        }
    }

    /// Changes a saved context while no other command does.
    func update(_ name: String, _ change: (inout ClientContext) async throws -> Void) async throws {
        guard let directory = directory(of: name) else { return }
        try await Self.withLock(of: directory) {
            guard var context = try read(name) else { return }
            let before = context
            try await change(&context)
            if context != before { try Self.write(context, to: directory) }
        }
    }

    /// Whether this user can change a context; that of a CI runner may be read-only.
    func isWritable(_ name: String) -> Bool { directory(of: name).map { access($0, W_OK) == 0 } ?? false }

    func use(_ name: String) throws {
        _ = try read(name)
        try Self.replace(try ownDirectory() + "/.current", with: name + "\n")
    }

    func remove(_ name: String) throws {
        guard let directory = directory(of: name) else {
            _ = try read(name)
            throw CommandError(usage: "the context \(name) is the local node, and cannot be removed")
        }
        if current == name { try use(ClientContext.defaultName) }
        try FileManager.default.removeItem(atPath: directory)
    }

    /// Creates the directory to write to, and deletes those of old CI jobs.
    private func ownDirectory() throws -> String {
        guard let directory = directories.first, let base = directories.last else {
            throw CommandError("there is no directory for contexts; set $HOME or $PEERBUILD_CONTEXT_DIR")
        }
        let files = FileManager.default
        for job in ((try? files.contentsOfDirectory(atPath: base + "/.jobs")) ?? []).map({ base + "/.jobs/" + $0 }) {
            let changed = (try? files.attributesOfItem(atPath: job))?[.modificationDate] as? Date ?? .now
            if changed < .now - Self.jobSeconds { try? files.removeItem(atPath: job) }
        }
        try CertificateFiles.write([], to: directory)
        return directory
    }

    private static func write(_ context: ClientContext, to directory: String) throws {
        var context = context
        // A home directory may be moved or copied.
        let prefix = URL(filePath: directory).absoluteURL.path + "/"
        context.changePaths { String($0.trimmingPrefix(prefix)) }
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.prettyPrinted, .sortedKeys, .withoutEscapingSlashes]
        try replace(directory + "/context.json", with: String(decoding: try encoder.encode(context), as: UTF8.self))
    }

    /// Replaces a file atomically, with one that only the user can read.
    static func replace(_ path: String, with text: String) throws {
        let name = ".\(ClientBuild.randomID())-key.pem"
        let directory = URL(filePath: path).deletingLastPathComponent().path
        try CertificateFiles.write([(name, text)], to: directory)
        guard rename(directory + "/" + name, path) != 0 else { return }
        defer { unlink(directory + "/" + name) }
        throw CommandError("cannot replace \(path): \(String(cString: strerror(errno))); check its permissions")
    }

    private static func withLock(of directory: String, _ body: () async throws -> Void) async throws {
        let descriptor = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
        defer { close(descriptor) }
        let deadline = ContinuousClock.now + lockTimeout
        while flock(descriptor, LOCK_EX | LOCK_NB) != 0, errno == EWOULDBLOCK {
            guard .now < deadline else { throw CommandError("another peerbuild has locked \(directory); try again") }
            try await Task.sleep(for: lockInterval)
        }
        try await body()
    }
}
