internal import Files
internal import Glibc

/// What a device changes in the containers that have it (CDI's `containerEdits`).
struct CDIContainerEdits: Hashable, Sendable {
    struct Node: Hashable, Sendable {
        /// Where it is in the container; on the machine it is at `source`.
        var path: String
        var source: String
        /// `c`, `b`, `u` or `p`; what is missing here is as on the machine.
        var type: String?
        var major: Int64?
        var minor: Int64?
        var mode: Int64?
        var uid: Int64?
        var gid: Int64?
        /// Of `r`, `w` and `m`.
        var access = "rwm"
    }

    struct Mount: Hashable, Sendable {
        var source: String
        var destination: String
        var type: String
        var options: [String]
    }

    /// A program that the runtime runs at some time of the container's life.
    struct Hook: Hashable, Sendable {
        /// As the runtime's configuration names it, such as `createContainer`.
        var time: String
        var path: String
        var arguments: [String]
        var environment: [String]
        var timeout: Int64?
    }

    var environment: [String] = []
    var nodes: [Node] = []
    var mounts: [Mount] = []
    var hooks: [Hook] = []
    var groups: [UInt32] = []

    static let hookNames = [
        "prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop",
    ]

    mutating func append(_ other: CDIContainerEdits) {
        environment += other.environment
        nodes += other.nodes
        mounts += other.mounts
        hooks += other.hooks
        groups += other.groups
    }

    /// These variables after a step's own, which they replace.
    func environment(over own: [String]) -> [String] {
        environment.reduce(into: own) { variables, variable in
            let name = variable.prefix { $0 != "=" }
            variables.removeAll { $0.prefix { $0 != "=" } == name }
            variables.append(variable)
        }
    }

    /// The device nodes with what the machine knows of them.
    ///
    /// - Throws: `deviceMissing` when one is named and not there.
    func hostDevices(uid: UInt32, gid: UInt32) throws(OperationError) -> [(device: HostDevice, access: String)] {
        var result: [(device: HostDevice, access: String)] = []
        for node in nodes {
            var device: HostDevice
            if let type = node.type, let major = node.major, let minor = node.minor {
                device = HostDevice(path: node.path, type: type, major: major, minor: minor, mode: 0o666)
            } else if let found = HostDevice(at: node.source) {
                device = found
            } else {
                throw .deviceMissing(
                    "\(node.source) is in a CDI spec, but is not a device node on this machine")
            }
            device.path = node.path
            if let mode = node.mode { device.mode = mode }
            device.uid = node.uid ?? Int64(uid)
            device.gid = node.gid ?? Int64(gid)
            result.removeAll { $0.device.path == device.path }
            result.append((device, node.access))
        }
        return result
    }
}
