import Files
import Foundation
import Interfaces
import Testing

@testable import Worker

@Suite struct MountPointsTests {
    /// Resolves `destination` in a root with some links, and with a second tree mounted at `/m`.
    private func resolve(_ destination: String, hasTerminal: Bool = false, isShared: Bool = false) throws -> String {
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
        var points = try MountPoints(root: RootedTree(top + "/root"), hasTerminal: hasTerminal)
        _ = try points.add("/m", tree: RootedTree(top + "/other"), isShared: isShared)
        return try points.add(destination, tree: nil, isShared: false)
    }

    @Test(arguments: [
        ("/var/run/secret", "/run/secret"), ("/m/run/x", "/run/x"), ("/m/new/./x", "/m/new/x"), ("/m/up/x", "/x"),
        ("/var/run/../x", "/x"), ("/dev/shm", "/dev/shm"), ("/proc/meminfo", "/proc/meminfo"),
    ])
    func `links are followed from one mount into another`(destination: String, expected: String) throws {
        #expect(try resolve(destination, hasTerminal: true) == expected)
    }

    @Test(arguments: ["/top", "/m/up", "/m/..", "/m/up/proc", "/proc/self/x", "/proc/1", "/loop"])
    func `a mount cannot replace the root or the processes`(destination: String) {
        #expect(throws: OperationError.self) { try resolve(destination) }
    }

    @Test(arguments: ["/dev", "/devices", "/m/up/dev/pts"])
    func `a mount replaces the devices only without a terminal`(destination: String) throws {
        #expect(try resolve(destination).hasPrefix("/dev"))
        #expect(throws: OperationError.self) { try resolve(destination, hasTerminal: true) }
    }

    @Test func `with a terminal, no mount is inside a tree that others can change`() throws {
        #expect(try resolve("/m/x", isShared: true) == "/m/x")
        #expect(try resolve("/x", hasTerminal: true, isShared: true) == "/x")
        #expect(throws: OperationError.self) { try resolve("/m/x", hasTerminal: true, isShared: true) }
    }
}
