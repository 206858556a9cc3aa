internal import Files
internal import Glibc

/// The changes that a CDI device makes to a container (`containerEdits`).
struct CDIContainerEdits: Hashable, Sendable {
    struct Node: Hashable, Sendable {
        /// The path in the container; `source` is the path on the host.
        var path: String
        var source: String
        /// `c`, `b`, `u` or `p`; missing fields are taken from the host's device node.
        var type: String?
        var major: Int64?
        var minor: Int64?
        var mode: Int64?
        var uid: Int64?
        var gid: Int64?
        /// A combination of `r`, `w` and `m`.
        var access = "rwm"
    }

    struct Mount: Hashable, Sendable {
        var source: String
        var destination: String
        var type: String
        var options: [String]
    }

    /// An OCI hook: a program that the runtime runs at a point in the container's lifecycle.
    struct Hook: Hashable, Sendable {
        /// The hook name in the runtime spec, such as `createContainer`.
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

    /// Returns the step's variables with these added, replacing those of the same name.
    func environment(over own: [String]) -> [String] {
        environment.reduce(into: own) { variables, variable in
            let name = variable.prefix { $0 != "=" }
            variables.removeAll { $0.prefix { $0 != "=" } == name }
            variables.append(variable)
        }
    }

    /// Returns the device nodes, completed from the host's.
    ///
    /// - Throws: `deviceMissing` if a node does not exist on the host.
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
