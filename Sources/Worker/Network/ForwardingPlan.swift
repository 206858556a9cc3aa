/// Decides how a machine forwards the packets of steps, and no others that it did not forward before.
///
/// Replies to steps arrive on the machine's interfaces, so those must forward. Each one that a node opens for that is
/// restricted: it forwards only replies, and connections that a DNAT rule has asked for.
///
/// `net.ipv4.ip_forward` stays 0, because IPv4 has a switch for each interface. IPv6 has only one for all, but
/// `net.ipv6.conf.default.forwarding` stays 0. So a program that wants a router, such as Docker or a VPN, finds forwarding
/// off and turns it on. That ends the restriction of its address family.
struct ForwardingPlan: Sendable, Hashable {
    /// The sysctls of a machine; interfaces are indexes, without loopback and those of nodes.
    struct Machine: Sendable, Hashable {
        var interfaces: Set<UInt32> = []
        /// `net.ipv4.ip_forward`.
        var routesIPv4: Bool = false
        /// The interfaces whose `net.ipv4.conf.NAME.forwarding` is 0.
        var closedToIPv4: Set<UInt32> = []
        /// `net.ipv6.conf.all.forwarding`.
        var forwardsIPv6: Bool = false
        /// `net.ipv6.conf.default.forwarding`, which a write to `all` sets too.
        var routesIPv6: Bool = false
    }

    /// The interfaces that forward only because of nodes.
    struct Restriction: Sendable, Hashable {
        var v4: Set<UInt32> = []
        var v6: Set<UInt32> = []

        var isEmpty: Bool { v4.isEmpty && v6.isEmpty }
    }

    /// To be in force before anything is opened.
    private(set) var restriction: Restriction = Restriction()
    private(set) var opensIPv4: Set<UInt32> = []
    private(set) var opensIPv6: Bool = false

    /// `known` is what this node or others have restricted so far.
    init(for machine: Machine, known: Restriction, needsIPv6: Bool) {
        if !machine.routesIPv4 {
            opensIPv4 = machine.closedToIPv4
            restriction.v4 = known.v4.intersection(machine.interfaces).union(opensIPv4)
        }
        opensIPv6 = needsIPv6 && !machine.forwardsIPv6
        let isOpenForNodes: Bool = machine.forwardsIPv6 && !machine.routesIPv6 && !known.v6.isEmpty
        if opensIPv6 || isOpenForNodes { restriction.v6 = machine.interfaces }
    }
}

extension ForwardingPlan.Restriction {
    /// All nodes of a machine share the table.
    ///
    /// It outlives a killed node, as the sysctls do.
    static let table: String = "inet peerbuild-forwarding"

    /// Reads the output of `nft list table`.
    init(listing: String) {
        for match in listing.matches(of: /comment "ipv([46]) ([0-9]+)"/) {
            guard let index = UInt32(match.2) else { continue }
            if match.1 == "4" { v4.insert(index) } else { v6.insert(index) }
        }
    }

    /// The `nft` commands that atomically replace the table.
    ///
    /// They name interfaces by index, which a renamed one keeps. A listing has names, so the comments repeat it.
    var rules: [String] {
        let removal: [String] = ["add table \(Self.table)", "delete table \(Self.table)"]
        guard !isEmpty else { return removal }
        var lines: [String] = [
            "table \(Self.table) {", "chain passing {", "type filter hook forward priority filter;",
            "ct state established,related accept", "ct status dnat accept",
        ]
        // With br_netfilter, the frames between the ports of a bridge pass this hook too.
        lines += v4.union(v6).sorted().map { "iif \($0) oif \($0) meta iifkind \"bridge\" accept" }
        for (family, indexes) in [("ipv4", v4), ("ipv6", v6)] {
            lines += indexes.sorted().map { "meta nfproto \(family) iif \($0) drop comment \"\(family) \($0)\"" }
        }
        return removal + lines + ["}", "}"]
    }
}
