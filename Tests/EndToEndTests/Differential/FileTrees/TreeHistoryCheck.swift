internal import Foundation

/// Runs one history, and compares each image with the client's directory and with the oracle's image.
struct TreeHistoryCheck {
    struct Result: Sendable {
        var builds = 0
        /// Builds that the oracle fails too, such as those that copy a file that the history has removed.
        var failedBuilds = 0
        var differences: [String] = []
    }

    private enum Outcome {
        case image(TreeListing)
        case failure(String)
    }

    /// A client process.
    private struct StartedBuild {
        let command: Command
        let output: String
    }

    /// A build of the history with what is expected of it.
    private struct Case {
        var build: TreeHistory.Build
        let directory: ClientDirectory
        /// Whether one buildkitd might keep an earlier version of a file, because it has the same metadata.
        let hasHiddenChange: Bool
        /// What may be that of an earlier build, because cache keys do not cover it.
        var ignored: Set<TreeListing.Property>
    }

    private static let buildSecondsMax = 180.0
    /// Other histories may kill the node of a build this often before its failure counts.
    private static let attemptsMax = 5
    private static let environment = [
        "GIT_CONFIG_GLOBAL": "/dev/null", "GIT_CONFIG_NOSYSTEM": "1", "GIT_AUTHOR_NAME": "test",
        "GIT_AUTHOR_EMAIL": "test@localhost", "GIT_COMMITTER_NAME": "test", "GIT_COMMITTER_EMAIL": "test@localhost",
    ]
    /// A client that runs `git status` must not rewrite the index, which may be part of the context.
    ///
    /// `GOGC` saves CPU time in buildx.
    private static let clientEnvironment = [
        "GIT_OPTIONAL_LOCKS": "0", "BUILDX_GIT_INFO": "false", "BUILDX_NO_DEFAULT_ATTESTATIONS": "1",
        "SOURCE_DATE_EPOCH": "", "GOGC": "400",
    ]

    private let history: TreeHistory
    private let builders: TreeBuilders
    private let buildx: String
    private let workspace: Workspace
    private var result = Result()
    private var nameCount = 0
    /// The versions of files that each client has offered from each runner; see `ClientDirectory.versions`.
    private var offered: [String: [String: Set<String>]] = [:]
    /// For each Dockerfile, the hard links of the contexts that it has been built with.
    private var hardLinks: [Int: [Set<[String]>]] = [:]

    init(_ history: TreeHistory, on builders: TreeBuilders, buildx: String, in workspace: Workspace) {
        (self.history, self.builders, self.buildx, self.workspace) = (history, builders, buildx, workspace)
    }

    mutating func run() async throws -> Result {
        for (index, dockerfile) in history.dockerfiles.enumerated() {
            try workspace.write(dockerfile.text, to: "dockerfile\(index)/Dockerfile")
        }
        try await GitCheckout.addProgram(to: workspace.path + "/git/app", in: workspace)
        try await buildCheckout("")
        for (index, round) in history.rounds.enumerated() { try await run(round, named: "round \(index)") }
        try await buildCheckout(GitCheckout.check)
        return result
    }

    /// Runs steps on the history's own Git checkout, whose inodes must outlast its rounds and faults.
    private mutating func buildCheckout(_ steps: String) async throws {
        var build = history.rounds[0].builds[0]
        (build.runner, build.dockerfile) = ("git", history.dockerfiles.count)
        (build.executor, build.usesCache) = (build.node, true)
        try workspace.write(
            GitCheckout.create(workspace.path) + steps + "FROM base\nRUN --mount=from=git,source=/src,target=/mnt :\n",
            to: "dockerfile\(build.dockerfile)/Dockerfile")
        if case .failure(let log) = try await self.build([build])[0] { result.differences.append("[inodes] \(log)") }
    }

    private mutating func run(_ round: TreeHistory.Round, named name: String) async throws {
        let cases = try await prepare(round)
        let start = Int64(Date().timeIntervalSince1970)
        let builders = self.builders
        let faults = try await builders.waitForNodes()
        async let applied: Void = builders.apply(round.concurrentFault)
        let outcomes = try await build(cases.map(\.build))
        try await applied
        try await builders.apply(round.fault)
        for (var item, outcome) in zip(cases, outcomes) {
            let expected = try await askOracle(item.build)
            compare(outcome, with: expected, item, start: start, name: name)
            guard item.hasHiddenChange, builders.isCluster else { continue }
            // What `--no-cache` has received replaces the kept files of that node. After a fault, the node may take
            // those of another.
            item.build.usesCache = true
            item.ignored = [.time, .names, .linkCount]
            let repeated = try await build([item.build])[0]
            guard builders.faults == faults, !faults.isActive else { continue }
            compare(repeated, with: expected, item, start: start, name: name + ", repeated")
        }
    }

    /// Runs the commands of a round, and reads the directories of its builds.
    private mutating func prepare(_ round: TreeHistory.Round) async throws -> [Case] {
        let archives = round.builds.map {
            "tar --format=posix --xattrs --xattrs-include='*' \(history.sendsGitDirectory ? "" : "--exclude=./.git") "
                + "-C \($0.runner)/app -cf \($0.runner)/app.tar ."
        }
        let top = "cd \(workspace.path) || exit"
        let script = ["umask 022", top] + round.commands + [top, "set -e"] + archives
        let shell = try await workspace.run(
            ["sh", "-c", script.joined(separator: "\n")], environment: Self.environment)
        guard shell.status == 0 else { throw HarnessFailure("the commands exit \(shell.status): \(shell.errors)") }
        let directories = try round.builds.map {
            ClientDirectory(try TreeListing(archive: "\(workspace.path)/\($0.runner)/app.tar"))
        }
        for (build, directory) in zip(round.builds, directories) {
            hardLinks[build.dockerfile, default: []].append(directory.hardLinks)
        }
        return zip(round.builds, directories).map { build, directory in
            var (build, hasHiddenChange) = (build, false)
            let key = "\(build.client) \(build.runner)"
            // buildkitd 0.32 does not update a kept directory's cache key when its mode changes.
            let modes = builders.isCluster ? [:] : directory.directoryModes
            for (metadata, version) in directory.versions.merging(modes, uniquingKeysWith: { $1 }) {
                offered[key, default: [:]][metadata, default: []].insert(version)
                if offered[key]?[metadata]?.count != 1 { hasHiddenChange = true }
            }
            if hasHiddenChange { build.usesCache = false }
            let contexts = hardLinks[build.dockerfile] ?? []
            var ignored: Set<TreeListing.Property> = []
            if build.usesCache || round.builds.count > 1 {
                if contexts.count > 1 { ignored.insert(.time) }
                if Set(contexts).count > 1 { ignored.formUnion([.names, .linkCount]) }
            }
            return Case(build: build, directory: directory, hasHiddenChange: hasHiddenChange, ignored: ignored)
        }
    }

    private mutating func compare(_ outcome: Outcome, with expected: Outcome, _ item: Case, start: Int64, name: String)
    {
        var lines: [String] = []
        let text = history.dockerfiles[item.build.dockerfile].text
        let excludesBesideLink = text.contains("--exclude") && !text.contains(" current ")
        switch (outcome, expected) {
        case (.failure, .failure): result.failedBuilds += 1
        case (.failure(let log), .image): lines = ["[failure] only the oracle succeeds: \(log)"]
        // buildkitd 0.32 fails `COPY --exclude` of a directory with a symbolic link whose target is missing.
        case (.image, .failure(let log)) where log.contains(#""/current": not found"#) && excludesBesideLink: break
        case (.image, .failure(let log)): lines = ["[failure] only the oracle fails: \(log)"]
        case (.image(let image), .image(let expected)):
            lines = TreeListing.differences(
                of: image.entries, from: expected.entries, ignoring: item.ignored, start: start
            )
            .map { $0 + " (oracle)" }
        }
        if case .image(let image) = outcome {
            for mirror in history.dockerfiles[item.build.dockerfile].mirrors {
                lines += TreeListing.differences(
                    of: image.entries.filter { $0.key.hasPrefix(mirror.target + "/") },
                    from: item.directory.expectedEntries(of: mirror), ignoring: item.ignored, start: start
                ).map { $0 + " (directory)" }
            }
        }
        result.builds += 1
        if !lines.isEmpty { result.differences += ["\(name): \(item.build)"] + lines.map { "  " + $0 } }
    }

    // MARK: Builds

    /// Runs builds concurrently on the builder under test, and repeats those that fail while a node is killed.
    private mutating func build(_ builds: [TreeHistory.Build], attempt: Int = 1) async throws -> [Outcome] {
        let kills = try await builders.waitForNodes().kills
        let started = try builds.map { build in
            // buildkitd 0.32 uses the kept files in spite of `--no-cache`.
            builders.isCluster || build.usesCache
                ? try start(build, at: builders.addresses[build.node], machine: build.runner)
                : try startOnNewMachine(build, at: builders.addresses[build.node])
        }
        var outcomes: [Outcome] = []
        for (build, started) in zip(builds, started) {
            var outcome = try await end(started)
            if case .failure = outcome, builders.faults.kills != kills, attempt < Self.attemptsMax {
                outcome = try await self.build([build], attempt: attempt + 1)[0]
            }
            outcomes.append(outcome)
        }
        return outcomes
    }

    /// Builds on a builder that has nothing of earlier builds, or uses nothing of them.
    private mutating func askOracle(_ build: TreeHistory.Build) async throws -> Outcome {
        if let address = builders.oracle { return try await end(startOnNewMachine(build, at: address)) }
        // The cleanup of the workspace kills all containers that have inherited one of its mounts.
        let node = try TestNode(
            newName("oracle"), in: workspace, keyFile: nil, launcher: ["unshare", "--mount"],
            more: TreeBuilders.nodeFlags)
        try await node.start()
        let outcome = try await end(startOnNewMachine(build, at: node.address))
        try await node.crash()
        return outcome
    }

    /// Starts buildx without the cache, and with a new key for the context.
    private mutating func startOnNewMachine(_ build: TreeHistory.Build, at address: String) throws -> StartedBuild {
        var build = build
        (build.client, build.usesCache, build.executor) = (.buildx, false, nil)
        return try start(build, at: address, machine: newName("machine"))
    }

    /// Starts a client; buildx derives the key of the context from the configuration of `machine`.
    private mutating func start(_ build: TreeHistory.Build, at address: String, machine: String) throws -> StartedBuild
    {
        let output = "\(workspace.path)/\(newName("image")).tar"
        var arguments: [String]
        switch build.client {
        case .peerbuild: arguments = [try TestNode.binary(), "build", "--addr", address]
        case .buildx:
            // What `buildx create --driver remote` writes, which saves a process.
            let instance = #"{"Name":"test","Driver":"remote","Nodes":[{"Name":"test0","Endpoint":"\#(address)"}]}"#
            try workspace.write(instance, to: machine + "/buildx/instances/test")
            arguments = [buildx, "build", "--builder", "test"]
        }
        arguments += ["--progress", "plain", "--build-context", builders.base.argument]
        arguments += ["--file", "\(workspace.path)/dockerfile\(build.dockerfile)/Dockerfile"]
        // Compression would be much of the oracle's work.
        arguments += [
            "--output", "type=oci,dest=\(output)" + (machine == build.runner ? "" : ",compression=uncompressed"),
        ]
        if !build.usesCache { arguments.append("--no-cache") }
        if let node = build.executor {
            arguments += ["--build-arg", "PEERBUILD_CONSTRAINT=org.mobyproject.buildkit.worker.hostname=n\(node)"]
        }
        var environment = Self.clientEnvironment
        environment["BUILDX_CONFIG"] = "\(workspace.path)/\(machine)/buildx"
        environment["DOCKER_CONFIG"] = "\(workspace.path)/\(machine)"
        let command = try workspace.start(
            arguments + ["\(workspace.path)/\(build.runner)/app"], environment: environment)
        return StartedBuild(command: command, output: output)
    }

    private func end(_ build: StartedBuild) async throws -> Outcome {
        let result = try await build.command.end(within: Self.buildSecondsMax)
        guard result.status == 0 else {
            return .failure(result.errors.split(separator: "\n").suffix(3).joined(separator: " "))
        }
        return .image(try TreeListing(image: build.output))
    }

    private mutating func newName(_ prefix: String) -> String {
        nameCount += 1
        return "\(prefix)\(nameCount)"
    }
}
