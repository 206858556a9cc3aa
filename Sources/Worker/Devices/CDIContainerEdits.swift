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
    var mounts: [OCIRuntimeSpec.Mount] = []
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

    /// Adds the devices to a spec; their mounts are added with the step's other mounts.
    ///
    /// Their variables replace the step's variables of the same name.
    ///
    /// - Throws: `deviceMissing` if a node does not exist on the host.
    func apply(to specification: inout OCIRuntimeSpec) throws(OperationError) {
        for variable in environment {
            let name = variable.prefix { $0 != "=" }
            specification.process.environment.removeAll { $0.prefix { $0 != "=" } == name }
            specification.process.environment.append(variable)
        }
        for group in groups where !specification.process.user.supplementaryGroups.contains(group) {
            specification.process.user.supplementaryGroups.append(group)
        }
        for node in nodes {
            var device: HostDevice
            if let type = node.type, let major = node.major, let minor = node.minor {
                device = HostDevice(path: node.path, type: type, major: major, minor: minor)
            } else if let status = stat.of(node.source, followingLinks: true),
                let found = HostDevice.node(at: node.path, status)
            {
                device = found
            } else {
                throw .deviceMissing("\(node.source) is in a CDI spec, but is not a device node on this machine")
            }
            if let mode = node.mode { device.mode = mode }
            device.uid = node.uid ?? Int64(specification.process.user.uid)
            device.gid = node.gid ?? Int64(specification.process.user.gid)
            device.access = node.access
            specification.devices.removeAll { $0.path == device.path }
            specification.devices.append(device)
        }
        specification.hooks = hooks
    }
}
