internal import Foundation
internal import Glibc
internal import RegistryFixtures
internal import Testing

/// A cluster, a registry with the base image, and stock buildx behind `peerbuild connect`.
struct ProxySandbox {
    static let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]

    let workspace: Workspace
    let cluster: TestCluster
    let registry: DockerRegistry
    /// The variables of a user whose `docker` has only `buildx`.
    let environment: [String: String]

    var base: String { "\(registry.host)/base" }

    static func with(
        _ names: [String] = ["a", "b"], more: [String] = [], _ body: (ProxySandbox) async throws -> Void
    ) async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        try await withWorkspace { workspace in
            let cluster = try await TestCluster.start(names, in: workspace, more: more)
            try workspace.write(
                "#!/bin/sh\n[ \"$1\" = buildx ] && shift && exec '\(try #require(buildx))' \"$@\"\n", to: "bin/docker",
                mode: 0o755)
            let path = workspace.path + "/bin:" + (ProcessInfo.processInfo.environment["PATH"] ?? "")
            let sandbox = ProxySandbox(
                workspace: workspace, cluster: cluster, registry: registry,
                environment: [
                    "PATH": path, "XDG_RUNTIME_DIR": workspace.path, "BUILDX_CONFIG": workspace.path + "/buildx",
                    "CI": "", "GITHUB_ENV": "",
                ])
            try await sandbox.push("FROM base", as: sandbox.base)
            var failure: (any Error)?
            do { try await body(sandbox) } catch { failure = error }
            _ = try await sandbox.peerbuild(["connect", "--stop"])
            if let failure { throw failure }
        }
    }

    func push(_ dockerfile: String, as name: String) async throws {
        try await cluster.nodes[cluster.nodes.count - 1].mustBuild(
            try workspace.context(dockerfile), base: cluster.base, ["--push", "-t", name])
    }

    func peerbuild(_ arguments: [String]) async throws -> Command.Result {
        try await workspace.run([try TestNode.binary()] + arguments, environment: environment)
    }

    /// Connects to these addresses, by default those of all nodes.
    func connect(_ addresses: [String]? = nil) async throws {
        let result = try await peerbuild(["connect"] + (addresses ?? cluster.nodes.map(\.address)) + ["--in-order"])
        try #require(result.status == 0, "\(result)")
    }

    /// Starts a shell command in a directory, with plain progress output.
    func start(_ script: String, in directory: String) throws -> Command {
        try workspace.start(
            ["sh", "-c", "cd \(directory) && " + script],
            environment: environment.merging(["BUILDKIT_PROGRESS": "plain"]) { $1 })
    }

    /// Starts a shell command, and returns when a step has printed `begun`.
    func begin(_ script: String, in directory: String) async throws -> Command {
        let build = try start(script, in: directory)
        try await eventually("the step runs", within: 60, state: { build.errors }) {
            guard build.isRunning else { throw HarnessFailure("the build has ended: \(build.errors)") }
            return build.errors.contains(" begun\n")
        }
        return build
    }

    /// A command for a step, which prints `begun` and waits for `release`.
    static let gate = "echo begun; until [ -e /gate/open ]; do sleep 0.1; done"
    static let gated = "RUN --mount=type=cache,target=/gate"

    /// Lets the steps continue that wait at the `gate`, on any node, until a build has ended.
    func release(_ build: Command) async throws -> Command.Result {
        try await eventually("the build ends", within: 90, state: { build.errors }) {
            for mounts in cluster.nodes.map({ $0.root + "/cache-mounts/" }) {
                for name in (try? FileManager.default.contentsOfDirectory(atPath: mounts)) ?? [] {
                    try? Data().write(to: URL(fileURLWithPath: mounts + name + "/open"))
                }
            }
            return !build.isRunning
        }
        return try await build.end()
    }
}
