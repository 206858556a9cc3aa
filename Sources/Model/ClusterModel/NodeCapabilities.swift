/// The properties of a node that decide which steps it can run; part of its gossiped metadata.
///
/// The empty set describes an ordinary node: it allows no entitlement, has no emulator or device, and gives steps a network.
package struct NodeCapabilities: OptionSet, Hashable, Sendable {
    package let rawValue: UInt32

    package init(rawValue: UInt32) { self.rawValue = rawValue }

    /// Steps on the node have only loopback, unless they use the host's network.
    package static let noStepNetwork = NodeCapabilities(rawValue: 1 << 0)
    /// `noStepNetwork` is the choice of `--network-mode none`, and no fault.
    package static let stepNetworkDisabled: NodeCapabilities = NodeCapabilities(rawValue: 1 << 22)
    /// The node has at least one CDI device.
    ///
    /// Device names do not fit into gossip, so the executor checks them.
    package static let devices = NodeCapabilities(rawValue: 1 << 1)
    /// The node has the key of a CA, and exchanges OIDC tokens for certificates.
    package static let login = NodeCapabilities(rawValue: 1 << 7)
    /// The node's configuration files differ from those that it has started with.
    package static let configurationChanged = NodeCapabilities(rawValue: 1 << 23)
    /// The node enforces egress lists, and has the recording proxy.
    package static let egressControl = NodeCapabilities(rawValue: 1 << 24)
    /// The node runs in a user namespace.
    package static let rootless: NodeCapabilities = NodeCapabilities(rawValue: 1 << 25)
    /// Steps on the node share its network or its processes.
    package static let noStepIsolation = NodeCapabilities(rawValue: 1 << 27)
    /// The node is reserved for untrusted builds, and gets no credentials for the pulls and pushes of other nodes.
    package static let untrusted = NodeCapabilities(rawValue: 1 << 28)
    /// The node cannot run the 32-bit programs of its architecture.
    package static let no32BitPrograms = NodeCapabilities(rawValue: 1 << 29)
    /// The two highest bits hold `amd64Level`.
    private static let amd64LevelShift: UInt32 = 30

    /// The entitlements that a node's policy controls, in the order of their bits.
    package static let restrictedEntitlements: [Entitlement] = [.networkHost, .securityInsecure]
    private static let entitlementShift = 2

    /// The architectures for which a node can report an emulator, in the order of their bits.
    private static let architectureNames = [
        "amd64", "arm64", "riscv64", "ppc64le", "ppc64", "s390x", "386", "mips64le", "mips64", "mipsle", "mips",
        "loong64", "sparc64", "arm",
    ]
    private static let architectureShift = 8

    /// Creates the set with these entitlements and emulated architectures; unknown names are ignored.
    package init(entitlements: [Entitlement] = [], emulators: [String] = []) {
        let bits =
            entitlements.compactMap { Self.restrictedEntitlements.firstIndex(of: $0) }.map {
                $0 + Self.entitlementShift
            }
            + emulators.compactMap { Self.architectureNames.firstIndex(of: $0) }.map { $0 + Self.architectureShift }
        rawValue = bits.reduce(0) { $0 | 1 << UInt32($1) }
    }

    /// The entitlements that the node allows.
    package var entitlements: [Entitlement] { members(Self.restrictedEntitlements, from: Self.entitlementShift) }

    /// The architectures for which the node has an emulator.
    package var emulators: [String] { members(Self.architectureNames, from: Self.architectureShift) }

    /// The level of amd64 that the node's CPU has, 1 to 4; 1 for other architectures.
    package var amd64Level: Int { 1 + Int(rawValue >> Self.amd64LevelShift) }

    /// Returns the set of a node with this level of amd64, 1 to 4.
    package static func amd64(level: Int) -> NodeCapabilities {
        NodeCapabilities(rawValue: UInt32(level - 1) << amd64LevelShift)
    }

    private func members<Member>(_ all: [Member], from shift: Int) -> [Member] {
        all.indices.filter { rawValue & 1 << UInt32(shift + $0) != 0 }.map { all[$0] }
    }
}
