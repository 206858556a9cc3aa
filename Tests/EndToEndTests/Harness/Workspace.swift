internal import Foundation
internal import Glibc
internal import OCI
internal import StepFixtures

/// A test's directory, together with all that the test starts.
///
/// `remove` cleans up everything.
final class Workspace: @unchecked Sendable {  // Used by one test, which runs its parts in order.
    /// Short, because the path of a socket has 107 bytes at most.
    let path: String
    private(set) var commands: [Command] = []
    private var namespaces: [String] = []
    private var mounts: [String] = []
    private var count = 0

    init() throws {
        let pattern = FileManager.default.temporaryDirectory.path + "/pbe2e-XXXXXX"
        var name = Array(pattern.utf8CString)
        guard mkdtemp(&name) != nil else {
            throw HarnessFailure("mkdtemp \(pattern): \(String(cString: strerror(errno)))")
        }
        path = String(decoding: name.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }

    // MARK: Files

    @discardableResult
    func write(_ text: String, to name: String, mode: Int = 0o644) throws -> String {
        let file = path + "/" + name
        try FileManager.default.createDirectory(
            atPath: (file as NSString).deletingLastPathComponent, withIntermediateDirectories: true)
        try Data(text.utf8).write(to: URL(fileURLWithPath: file))
        try FileManager.default.setAttributes([.posixPermissions: mode], ofItemAtPath: file)
        return file
    }

    /// Creates a context with a Dockerfile and other files, and returns its directory.
    func context(_ dockerfile: String, _ files: [String: String] = [:]) throws -> String {
        count += 1
        let name = "context\(count)"
        try write(dockerfile, to: name + "/Dockerfile")
        for (file, text) in files { try write(text, to: name + "/" + file) }
        return path + "/" + name
    }

    func text(of file: String) throws -> String { try String(contentsOfFile: file, encoding: .utf8) }

    // MARK: Programs

    func start(_ arguments: [String], environment: [String: String] = [:], as name: String? = nil) throws -> Command {
        count += 1
        let files = path + "/" + (name ?? "command\(count)")
        // Commands such as `init` and `login` save a context, which must not reach the user or other tests.
        let own = ["PEERBUILD_CONTEXT_DIR": path + "/contexts"].merging(environment) { $1 }
        let command = try Command(arguments, environment: own, files: files)
        commands.append(command)
        return command
    }

    func run(
        _ arguments: [String], environment: [String: String] = [:], within seconds: Double = 60
    ) async throws -> Command.Result {
        let command = try start(arguments, environment: environment)
        let result = try await command.end(within: seconds)
        // A finished command needs no cleanup, and would keep descriptors open.
        commands.removeAll { $0 === command }
        command.removeFiles()
        return result
    }

    /// Runs a program that must succeed.
    @discardableResult
    func check(_ arguments: [String]) async throws -> String {
        let result = try await run(arguments)
        guard result.status == 0 else {
            throw HarnessFailure("\(arguments.joined(separator: " ")) exits \(result.status): \(result.errors)")
        }
        return result.output
    }

    /// Runs a program that traverses the root directory of a running node until it succeeds, and returns its output.
    ///
    /// `cp` and `find` fail if a directory disappears, and a node deletes unused ones a few seconds after a build.
    @discardableResult
    func traverse(_ arguments: [String]) async throws -> String {
        var errors = ""
        return try await eventually("\(arguments.joined(separator: " ")) succeeds", state: { errors }) {
            let result = try await run(arguments)
            errors = result.errors
            return result.status == 0 ? result.output : nil
        }
    }

    /// Starts a buildkitd whose steps use the host's network, and returns its address.
    ///
    /// It collects Go's garbage less often, which leaves more CPU time to the test.
    func startBuildkitd(_ executable: String, as name: String = "buildkitd") async throws -> String {
        let address = "unix://\(path)/\(name).sock"
        let daemon = try start(
            [
                executable, "--root", "\(path)/\(name)", "--addr", address, "--config",
                try write("", to: name + ".toml"), "--containerd-worker=false", "--oci-worker-net=host",
                "--otel-socket-path", "\(path)/\(name)-otel.sock",
            ], environment: ["GOGC": "400", "TMPDIR": path], as: name)
        try await eventually("buildkitd listens", state: { daemon.errors }) { daemon.errors.contains("running server") }
        return address
    }

    // MARK: Kernel resources

    func addNamespace(_ name: String) async throws {
        try await check(["ip", "netns", "add", name])
        namespaces.append(name)
        try await check(["ip", "-n", name, "link", "set", "lo", "up"])
    }

    /// Mounts a size-limited tmpfs, which is removed with the workspace.
    func addMemoryFileSystem(_ name: String, bytes: Int) throws -> String {
        let directory = path + "/" + name
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        guard mount("tmpfs", directory, "tmpfs", 0, "size=\(bytes)") == 0 else {
            throw HarnessFailure("mount \(directory): \(String(cString: strerror(errno)))")
        }
        mounts.append(directory)
        return directory
    }

    // MARK: Leftovers

    /// Returns the mounts below the nodes' roots, except the workspace's own, and the processes and cgroups of steps.
    func leftovers(ofRoots roots: [String]) throws -> [String] {
        let table = try text(of: "/proc/self/mountinfo").split(separator: "\n").map(String.init)
        var found = table.filter { line in
            let point = line.split(separator: " ").dropFirst(4).first.map(String.init) ?? ""
            return point.hasPrefix(path + "/") && !mounts.contains(point)
        }
        found += try stepProcesses().map { "process \($0)" }
        for root in roots {
            found += Self.cgroups(ofRoot: root)
            for directory in [
                "run", "work", "exports", "snapshots/work", "snapshots/staging", "snapshots/trash", "content/ingest",
            ] {
                let names = (try? FileManager.default.contentsOfDirectory(atPath: root + "/" + directory)) ?? []
                found += names.map { "\(root)/\(directory)/\($0)" }
            }
        }
        return found
    }

    /// Returns the cgroups of a node's steps, which are named after its root directory.
    private static func cgroups(ofRoot root: String) -> [String] {
        let group = "peerbuild-" + Digest.of(Array(root.utf8)).hex.prefix(12)
        let hierarchies = (try? FileManager.default.contentsOfDirectory(atPath: "/sys/fs/cgroup")) ?? []
        let places = ["/sys/fs/cgroup"] + hierarchies.map { "/sys/fs/cgroup/\($0)" }
        return places.map { "\($0)/\(group)" }.filter(FileManager.default.fileExists(atPath:))
    }

    /// Kills the processes that killed nodes left in their cgroups, and removes the cgroups.
    private func clearCgroups() async {
        let names = (try? FileManager.default.contentsOfDirectory(atPath: path)) ?? []
        for group in names.flatMap({ Self.cgroups(ofRoot: path + "/" + $0) }) {
            let steps = ((try? FileManager.default.contentsOfDirectory(atPath: group)) ?? []).map { group + "/" + $0 }
            for directory in steps + [group] {
                // Processes take a moment to leave their cgroup.
                let _: Void? = try? await eventually("the end of \(directory)", within: 5) {
                    guard FileManager.default.fileExists(atPath: directory + "/cgroup.procs") else { return true }
                    let processes = (try? text(of: directory + "/cgroup.procs")) ?? ""
                    for pid in processes.split(separator: "\n").compactMap({ Int32($0) }) { kill(pid, SIGKILL) }
                    return rmdir(directory) == 0
                }
            }
        }
    }

    /// Ends each `StepPause`, until the build has ended.
    func resumeSteps(of build: Command) async throws -> Command.Result {
        try await eventually("the build ends", within: 120, state: { build.errors }) {
            try StepPause.resume()
            return !build.isRunning
        }
        return try await build.end()
    }

    /// Returns the processes of steps: those in other PID and mount namespaces that have a mount of this workspace.
    private func stepProcesses() throws -> [Int32] {
        try FileManager.default.contentsOfDirectory(atPath: "/proc").compactMap { Int32($0) }.filter { pid in
            for kind in ["pid", "mnt"] {
                let link = try? FileManager.default.destinationOfSymbolicLink(atPath: "/proc/\(pid)/ns/\(kind)")
                let own = try FileManager.default.destinationOfSymbolicLink(atPath: "/proc/self/ns/\(kind)")
                guard let link, link != own else { return false }
            }
            let table = (try? String(contentsOfFile: "/proc/\(pid)/mountinfo", encoding: .utf8)) ?? ""
            // Until it changes its root, a container of a concurrent test has the mounts of all workspaces.
            let anyWorkspace = FileManager.default.temporaryDirectory.path + "/pbe2e-"
            return table.contains(path + "/") && !table.replacing(path, with: "").contains(anyWorkspace)
        }
    }

    /// Stops and removes everything, whatever state the test left it in.
    func remove() async {
        for command in commands where command.isRunning {
            command.send(SIGCONT)
            command.send(SIGTERM)
        }
        for command in commands where command.isRunning {
            _ = try? await command.end(within: 8)
        }
        for pid in (try? stepProcesses()) ?? [] { kill(pid, SIGKILL) }
        await clearCgroups()
        for name in namespaces.reversed() { _ = try? await run(["ip", "netns", "del", name]) }
        let table = (try? text(of: "/proc/self/mountinfo")) ?? ""
        let points = table.split(separator: "\n").compactMap {
            $0.split(separator: " ").dropFirst(4).first.map(String.init)
        }
        for point in points.reversed() where point.hasPrefix(path + "/") { umount2(point, Int32(MNT_DETACH)) }
        // Unmount regardless of the mount table, which once missed a mount while other clusters were mounting.
        for point in mounts { umount2(point, Int32(MNT_DETACH)) }
        if ProcessInfo.processInfo.environment["PEERBUILD_E2E_KEEP"] == nil {
            try? FileManager.default.removeItem(atPath: path)
        }
    }
}

/// Runs a test with a workspace, and removes it however the test ends.
func withWorkspace(_ body: (Workspace) async throws -> Void) async throws {
    let workspace = try Workspace()
    do {
        try await body(workspace)
    } catch {
        await workspace.remove()
        throw error
    }
    await workspace.remove()
}
