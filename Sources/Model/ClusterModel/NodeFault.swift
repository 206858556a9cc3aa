/// What keeps a node from running steps, whatever the steps are.
///
/// The raw values travel in load records, in three bits; 0 there says that nothing does.
package enum NodeFault: UInt8, Hashable, Sendable, CaseIterable {
    /// There is no OCI runtime, or the one that is there starts no container.
    case runtime = 1
    /// No control groups can be made.
    case cgroups = 2
    /// The file system of the root directory takes nothing: it is full, read-only or damaged.
    case disk = 3
    /// Layers cannot be mounted over each other.
    case overlay = 4
    /// It has no device of the name that a step asks for; other steps run.
    case device = 5
    /// It is rootless, and the work needs more; other steps run.
    case privileges = 6
    /// Something that this version has no word for.
    case other = 7

    /// The fault behind a number that a peer sent; nil for 0, which is none.
    package static func of(code: UInt8) -> NodeFault? { code == 0 ? nil : NodeFault(rawValue: code) ?? .other }

    /// How `status` lists it among a member's conditions.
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
    /// What is missing, and the remedy.
    package var description: String {
        switch self {
        case .runtime:
            "the OCI runtime cannot start containers; install crun or runc, or select a working runtime with --runtime"
        case .cgroups:
            "cgroups cannot be created; mount /sys/fs/cgroup writable (in Docker: --privileged --cgroupns=host)"
        case .disk:
            "the disk of its root directory is not writable; free space, run `peerbuild prune --node NODE`, or move --root"
        case .overlay:
            "overlayfs cannot be mounted; the node needs CAP_SYS_ADMIN, and a --root on a disk that overlayfs can write to"
        case .device:
            "it has no such device; `buildctl debug workers -v` lists the devices defined in /etc/cdi and /var/run/cdi"
        case .privileges: "it is rootless; use a node that runs as root (docs/how-to/rootless.md)"
        case .other: "it cannot run steps; see its log"
        }
    }
}

/// Whose fault it is that a piece of work has no result.
package enum FailureCause: Hashable, Sendable {
    /// The work's own: it would fail on every node.
    case work
    /// The node's that had it: another one can do it.
    case node(NodeFault)
    /// Nobody can tell: it may go better elsewhere.
    case unknown
}

extension FailureCause {
    private static let unknownCode: UInt32 = 255

    /// Whether the node works, and only lacks something that this piece of work needs.
    package var isMissingCapability: Bool { self == .node(.device) || self == .node(.privileges) }

    /// As peers send it: 0 the work's own, 1 to 7 the node's, 255 unclear.
    package var code: UInt32 {
        switch self {
        case .work: 0
        case .node(let fault): UInt32(fault.rawValue)
        case .unknown: Self.unknownCode
        }
    }

    /// Reads what a peer sent; a number that this version does not know is unclear.
    package init(code: UInt32) {
        switch code {
        case 0: self = .work
        case 1...7: self = .node(NodeFault.of(code: UInt8(code)) ?? .other)
        default: self = .unknown
        }
    }
}
