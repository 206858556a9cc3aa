import Files
import Foundation
import Interfaces
import Testing

@testable import Worker

@Suite struct MountPointsTests {
    /// Resolves `destination` in a root with some links, and with a second tree mounted at `/m`.
    private func resolve(_ destination: String, isGateway: Bool = false, isInScope: Bool = false) throws -> String {
        let files = FileManager.default
        let top = files.temporaryDirectory.path + "/peerbuild-mount-points-" + UUID().uuidString
        defer { try? files.removeItem(atPath: top) }
        for path in ["/root/var", "/other"] {
            try files.createDirectory(atPath: top + path, withIntermediateDirectories: true)
        }
        let links = [
            "/root/var/run": "../run", "/root/top": "/", "/root/devices": "/dev", "/root/loop": "loop",
            "/other/up": "/top", "/other/run": "../var/run",
        ]
        for (path, target) in links { try files.createSymbolicLink(atPath: top + path, withDestinationPath: target) }
        var points = try MountPoints(root: RootedTree(top + "/root"), isGateway: isGateway, isInScope: isInScope)
        _ = try points.add("/m", tree: RootedTree(top + "/other"), isCache: true)
        return try points.add(destination, tree: nil, isCache: false)
    }

    @Test(arguments: [
        ("/var/run/secret", "/run/secret"), ("/m/run/x", "/run/x"), ("/m/new/./x", "/m/new/x"), ("/m/up/x", "/x"),
        ("/var/run/../x", "/x"), ("/dev/shm", "/dev/shm"), ("/proc/meminfo", "/proc/meminfo"),
    ])
    func `links are followed from one mount into another`(destination: String, expected: String) throws {
        #expect(try resolve(destination, isGateway: true) == expected)
    }

    @Test(arguments: ["/top", "/m/up", "/m/..", "/m/up/proc", "/proc/self/x", "/proc/1", "/loop"])
    func `a mount cannot replace the root or the processes`(destination: String) {
        #expect(throws: OperationError.self) { try resolve(destination) }
    }

    @Test(arguments: ["/dev", "/devices", "/m/up/dev/pts"])
    func `a mount replaces the devices only in a step of the root scope`(destination: String) throws {
        #expect(try resolve(destination).hasPrefix("/dev"))
        #expect(throws: OperationError.self) { try resolve(destination, isGateway: true) }
        #expect(throws: OperationError.self) { try resolve(destination, isInScope: true) }
    }

    @Test func `in a scope, no mount is inside a cache mount among the devices`() throws {
        var points = try MountPoints(root: nil, isGateway: false, isInScope: true)
        #expect(try points.add("/dev/shm", tree: nil, isCache: true) == "/dev/shm")
        #expect(throws: OperationError.self) { try points.add("/dev/shm/x", tree: nil, isCache: false) }
    }

    @Test(arguments: ["proc", "sys"]) func `in a scope, the runtime mounts nothing through a link`(name: String) throws
    {
        let files = FileManager.default
        let top = files.temporaryDirectory.path + "/peerbuild-mount-points-" + UUID().uuidString
        try files.createDirectory(atPath: top, withIntermediateDirectories: true)
        defer { try? files.removeItem(atPath: top) }
        try files.createSymbolicLink(atPath: top + "/" + name, withDestinationPath: "other")
        let root = try RootedTree(top)
        _ = try MountPoints(root: root, isGateway: false, isInScope: false)
        #expect(throws: OperationError.self) { try MountPoints(root: root, isGateway: false, isInScope: true) }
    }

    @Test func `the devices are mounted after everything else`() throws {
        let mounts = ["/dev/x", "/devices", "/m"].map {
            OCIRuntimeSpec.Mount(destination: $0, type: "tmpfs", source: "tmpfs", options: [])
        }
        let user = try StepUser.resolve("", accounts: UserDatabase(of: RootedTree("/")))
        let specification = OCIRuntimeSpec(
            rootPath: "/", isRootReadOnly: false,
            process: .init(arguments: [], environment: [], directory: "/", user: user), hostname: "h", mounts: mounts,
            ulimits: [], resources: nil, cgroup: "c", isInsecure: false, forbidsNewPrivileges: false)
        #expect(
            specification.orderedMounts.map(\.destination) == [
                "/proc", "/sys", "/sys/fs/cgroup", "/devices", "/m", "/dev", "/dev/pts", "/dev/shm", "/dev/mqueue",
                "/dev/x",
            ])
    }

    @Test func `in a gateway container, no mount is inside a tree that others can change`() throws {
        #expect(try resolve("/m/x", isInScope: true) == "/m/x")
        #expect(try resolve("/x", isGateway: true, isInScope: true) == "/x")
        #expect(throws: OperationError.self) { try resolve("/m/x", isGateway: true, isInScope: true) }
    }
}
