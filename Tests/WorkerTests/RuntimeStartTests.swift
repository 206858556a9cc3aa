import Files
import Foundation
import Processes
import Testing

@testable import Isolation
@testable import Worker

@Suite struct RuntimeStartTests {
    /// The cgroup v2 mount point, also on a host whose steps use v1.
    private static let unified = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].first {
        access($0 + "/cgroup.controllers", F_OK) == 0
    }

    private func exitCode(
        _ command: [String], in group: FileDescriptor? = nil, from executable: FileDescriptor? = nil
    ) throws -> Int32 {
        try ChildProcess(command, cgroup: group, executable: executable).wait()
    }

    @Test func `a program that neither writes nor exits is given up after the timeout`() throws {
        let (input, output) = (try Processes.Pipe(blocksReads: true), try Processes.Pipe(blocksReads: true))
        defer { input.closeWriting() }
        let process = try ChildProcess(["/bin/cat"], input: input.reading, output: output.writing)
        let stream = OpenFile(output.reading, path: "cat", idleTimeout: .milliseconds(1))
        var buffer: [UInt8] = [0]
        let error = #expect(throws: SystemError.self) {
            try buffer.withUnsafeMutableBytes { try stream.read(into: $0) }
        }
        #expect(error?.code == ETIMEDOUT)
        #expect(process.wait(timeout: .milliseconds(1)) == 137)
    }

    @Test func `a passed self-test is remembered until the runtime changes`() async throws {
        try await StepFixture.with { fixture in
            var configuration = ContainerExecutorConfiguration(root: fixture.root + "/other")
            let runtime = configuration.root + "/crun"
            configuration.runtimePath = runtime
            mkdir(configuration.root, 0o700)
            symlink(try ContainerRuntime(configured: "crun").path, runtime)
            let steps = try ContainerExecutor(configuration: configuration, snapshots: fixture.snapshots)
            defer { steps.shutdown() }
            #expect(try await RuntimeProbe(steps: steps, snapshots: fixture.snapshots).run() == nil)

            let next = RuntimeProbe(steps: steps, snapshots: fixture.snapshots)
            #expect(next.passedEnvironment == next.environment)
            unlink(runtime)
            symlink("/bin/true", runtime)
            #expect(next.passedEnvironment != next.environment)
            #expect(try await next.run()?.isConclusive == true)
            #expect(next.passedEnvironment == nil)
        }
    }

    @Test(arguments: [(mode_t(0o755), "exited with code 3: no licence"), (0o644, "runtime, which is not executable")])
    func `a failed self-test gives the runtime's own error`(mode: mode_t, reason: String) async throws {
        try await StepFixture.with { fixture in
            var configuration = ContainerExecutorConfiguration(root: fixture.root + "/other")
            let runtime = configuration.root + "/runtime"
            configuration.runtimePath = runtime
            mkdir(configuration.root, 0o700)
            try Data("#!/bin/sh\necho no licence >&2\nexit 3\n".utf8).write(to: URL(filePath: runtime))
            chmod(runtime, mode)
            let steps = try ContainerExecutor(configuration: configuration, snapshots: fixture.snapshots)
            defer { steps.shutdown() }
            let missing = try #require(try await RuntimeProbe(steps: steps, snapshots: fixture.snapshots).run())
            #expect(missing.reason.contains(reason), "\(missing)")
        }
    }

    @Test(.enabled(if: unified != nil)) func `a process starts in its cgroup with the device filter applied`() throws {
        for _ in 0..<2 {
            let name = "peerbuild-\(UUID().uuidString)"
            let path = "\(Self.unified ?? "")/\(name)"
            try #require(mkdir(path, 0o755) == 0)
            defer { rmdir(path) }
            let group = try FileDescriptor.open(path, O_RDONLY | O_DIRECTORY)
            try DeviceRule.enforce([DeviceRule(type: .character, major: 1, minor: 5)], in: group)
            let script = "grep -q \(name) /proc/self/cgroup && true </dev/zero && ! true </dev/urandom && exit 7"
            #expect(try exitCode(["/bin/sh", "-c", script], in: group) == 7)
            #expect(throws: SystemError.self) { try exitCode(["/no/program"], in: group) }
        }
    }

    @Test func `the sealed copy of crun is immutable and is refreshed when the file changes`() throws {
        let directory = NSTemporaryDirectory() + "peerbuild-\(UUID().uuidString)"
        mkdir(directory, 0o700)
        defer { FileTree.remove(directory) }
        let (path, sealed) = (directory + "/crun", SealedRuntime())
        func copy(of content: Data) throws -> FileDescriptor? {
            try content.write(to: URL(filePath: path), options: .atomic)
            chmod(path, 0o755)
            return sealed.copy(of: try ContainerRuntime(configured: path))
        }
        for (program, code) in [("/bin/true", Int32(0)), ("/bin/false", 1)] {
            let made = try #require(try copy(of: Data(contentsOf: URL(filePath: program))))
            #expect(sealed.copy(of: try ContainerRuntime(configured: path)) === made)
            #expect(pwrite(made.number, "x", 1, 0) == -1 && ftruncate(made.number, 0) == -1)
            #expect(try exitCode(["/no/program"], from: made) == code)
        }
        #expect(try copy(of: Data("#!/bin/sh\n".utf8)) == nil)
    }
}
