/// Which network steps get that ask for none in particular; the names are those of buildkitd's `networkMode`.
package enum StepNetworkMode: String, Sendable, CaseIterable {
    /// One of their own; no network at all where the machine cannot give them one.
    case automatic = "auto"
    /// One of their own; a machine that cannot give it is no place for the node.
    case bridge
    /// The node's: steps reach all that it reaches, other nodes and itself too.
    case host
    /// Loopback only.
    case none
}

/// How steps are connected.
package struct StepNetworkSettings: Sendable {
    package var mode: StepNetworkMode
    /// Where steps have their addresses; nil takes a range that the machine has no other use for.
    package var range: IPv4Subnet?
    /// Changes to the `/etc/resolv.conf` of steps.
    package var dns = DNSSettings()
    /// Hears what an operator should know: why steps have no network, what was changed for it.
    package var notice: @Sendable (String) -> Void

    /// A step, the node's end and name servers need one each, and used ones rest for a while.
    package static let rangePrefixLengthMax = 24

    package init(
        mode: StepNetworkMode = .automatic, range: IPv4Subnet? = nil,
        notice: @escaping @Sendable (String) -> Void = { _ in }
    ) {
        self.mode = mode
        self.range = range
        self.notice = notice
    }
}
