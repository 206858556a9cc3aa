/// A condition that prevents a node from running steps.
///
/// Load records carry the raw value in three bits, with 0 for a healthy node.
package enum NodeFault: UInt8, Hashable, Sendable, CaseIterable {
    /// The OCI runtime is missing, cannot start containers, or gives wrong results.
    case runtime = 1
    /// Cgroups cannot be created.
    case cgroups = 2
    /// The file system of the root directory is full, read-only or damaged.
    case disk = 3
    /// Overlayfs cannot be mounted.
    case overlay = 4
    /// The node lacks a device that a step requests; other steps can run.
    case device = 5
    /// The node is rootless and a step needs more privileges; other steps can run.
    case privileges = 6
    /// A fault that this version does not know.
    case other = 7

    /// Decodes a peer's value; returns nil for 0, which means no fault.
    package static func of(code: UInt8) -> NodeFault? { code == 0 ? nil : NodeFault(rawValue: code) ?? .other }

    /// The name that `status` shows among a member's conditions.
    package var condition: String {
        switch self {
        case .runtime: "no-runtime"
        case .cgroups: "no-control-groups"
        case .disk: "disk-unusable"
        case .overlay: "no-overlay"
        case .device: "no-device"
        case .privileges: "no-privileges"
        case .other: "no-steps"
        }
    }
}

extension NodeFault: CustomStringConvertible {
    /// The problem and its remedy.
    package var description: String {
        switch self {
        case .runtime:
            "the OCI runtime does not run steps correctly; install crun or runc, or select a working runtime with --runtime"
        case .cgroups:
            "cgroups cannot be created; mount /sys/fs/cgroup writable (in Docker: --privileged --cgroupns=host)"
        case .disk:
            "the disk of its root directory is not writable; free space, run `peerbuild prune --node NODE`, or move --root"
        case .overlay:
            "overlayfs cannot be mounted; the node needs CAP_SYS_ADMIN, and a --root on a disk that overlayfs can write to"
        case .device:
            "it has no such device; `buildctl debug workers -v` lists the devices defined in /etc/cdi and /var/run/cdi"
        case .privileges: "it is rootless; use a node that runs as root (docs/how-to/deploy/rootless.md)"
        case .other: "it cannot run steps; see its log"
        }
    }
}

/// The cause of a step's failure, which decides whether it is retried on another node.
package enum FailureCause: Hashable, Sendable {
    /// The step itself, which would fail on every node.
    case work
    /// The node that ran the step; another node can run it.
    case node(NodeFault)
    /// An unknown cause; the step may succeed on another node.
    case unknown
}

extension FailureCause {
    private static let unknownCode: UInt32 = 255

    /// Whether the node is healthy, but lacks something that this step needs.
    package var isMissingCapability: Bool { self == .node(.device) || self == .node(.privileges) }

    /// The value on the wire: 0 for the step, 1 to 7 for a node fault, 255 for unknown.
    package var code: UInt32 {
        switch self {
        case .work: 0
        case .node(let fault): UInt32(fault.rawValue)
        case .unknown: Self.unknownCode
        }
    }

    /// Decodes a peer's value; an unrecognized number maps to `unknown`.
    package init(code: UInt32) {
        switch code {
        case 0: self = .work
        case 1...7: self = .node(NodeFault.of(code: UInt8(code)) ?? .other)
        default: self = .unknown
        }
    }
}
