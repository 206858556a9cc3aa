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
