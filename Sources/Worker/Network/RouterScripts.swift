internal import ClusterModel

/// Generates the `ip` and `nft` scripts that set up the networks of steps.
///
///     step: eth0 ── s16 ┐
///     step: eth0 ── s17 ┤ router: uplink ── pb1a2b3c4d: the host, which masquerades the steps' addresses
struct RouterScripts: Sendable {
    /// The suffix of the names of the host-side interface and of the nftables table.
    let id: String
    let range: IPv4Subnet
    let mtu: Int
    let hasIPv6: Bool

    static let interfacePrefix = "pb"
    static let tablePrefix = "peerbuild-"

    // Reserved offsets at the start of the subnet; the addresses of steps follow them.
    private static let hostIndex = 1
    private static let routerIndex = 2
    private static let nameServerIndexes = 3...10
    private static let stepIndexMin = 16

    static func interface(_ id: String) -> String { interfacePrefix + id }
    /// Returns whether a node created the interface, for its router or its firewall probe.
    static func isOwn(interface name: String) -> Bool {
        name.hasPrefix(interfacePrefix) && UInt32(name.dropFirst(interfacePrefix.count).prefix(8), radix: 16) != nil
            && name.count >= interface("00000000").count
    }
    var interface: String { Self.interface(id) }
    var table: String { "inet \(Self.tablePrefix)\(id)" }

    /// The addresses of the router's DNS forwarders, one for each host-local resolver.
    var nameServers: [String] { Self.nameServerIndexes.map { range[$0] } }

    private var host: String { range[Self.hostIndex] }
    private var router: String { range[Self.routerIndex] }

    /// A unique local IPv6 prefix (RFC 4193), derived from the ID.
    private var prefix6: String { "fd\(id.prefix(2)):\(id.dropFirst(2).prefix(4)):\(id.suffix(2))00:1:" }

    // MARK: Uplink

    /// Returns the `ip` commands for the router; `path` is the host's network namespace.
    func routerLinks(host path: String) -> [String] {
        var lines = [
            "link set lo up", "link add uplink type veth peer name \(interface) netns \(path)",
            "link set uplink mtu \(mtu) up", "addr add \(router) peer \(host) dev uplink",
            "route add default via \(host) dev uplink",
        ]
        lines += nameServers.map { "addr add \($0)/32 dev lo" }
        guard hasIPv6 else { return lines }
        return lines + [
            "addr add \(prefix6):2/128 dev uplink nodad", "addr add fe80::2/64 dev uplink nodad",
            "route add default via fe80::1 dev uplink",
        ]
    }

    /// The `ip` commands for a router with a `RootlessUplink`.
    var routerAddresses: [String] { ["link set lo up"] + ([router] + nameServers).map { "addr add \($0)/32 dev lo" } }

    /// The `ip` commands for the host; adding the route fails if the subnet is already in use.
    var hostLinks: [String] {
        let lines = [
            "link set \(interface) mtu \(mtu) up", "addr add \(host) peer \(router) dev \(interface)",
            "route add \(range) via \(router) dev \(interface)",
        ]
        guard hasIPv6 else { return lines }
        return lines + [
            "addr add \(prefix6):1/128 dev \(interface) nodad", "addr add fe80::1/64 dev \(interface) nodad",
            "route add \(prefix6):/64 via fe80::2 dev \(interface)",
        ]
    }

    /// The `nft` commands for the host, which atomically replace the node's table, including one left by a crash.
    var hostRules: [String] {
        let hidden = ["ip saddr \(range)"] + (hasIPv6 ? ["ip6 saddr \(prefix6):/64"] : [])
        let leaving = hidden.map { "\($0) oifname != \"\(interface)\" masquerade" }
        return [
            "add table \(table)", "delete table \(table)", "table \(table) {",
            // The router cannot recognize the broadcast addresses of the host's networks.
            "chain arriving {", "type filter hook prerouting priority raw;",
            "iifname \"\(interface)\" fib daddr type broadcast drop", "}",
            "chain passing {", "type filter hook forward priority mangle;",
            "iifname \"\(interface)\" tcp flags syn tcp option maxseg size set rt mtu", "}",
            "chain leaving {", "type nat hook postrouting priority srcnat;",
        ] + leaving + ["}", "}"]
    }

    /// The `nft` rules of the router, whose namespace has no other rules.
    static let routerRules = """
        table inet steps {
            set closed4 { type ipv4_addr . inet_service; }
            set closed6 { type ipv6_addr . inet_service; }
            chain arriving {
                type filter hook prerouting priority raw;
                iifname { "uplink", "lo" } accept
                icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
                # Router advertisements come from such addresses, and would let a step change the routes of others.
                ip6 saddr fe80::/10 drop
                # A step can send raw packets: with its own address, or they go nowhere.
                fib saddr . iif oif missing drop
            }
            chain passing {
                type filter hook forward priority filter;
                iifname "uplink" ct state established,related accept
                iifname "uplink" drop
                oifname != "uplink" goto refused
                meta l4proto { tcp, udp } ip daddr . th dport @closed4 goto refused
                meta l4proto { tcp, udp } ip6 daddr . th dport @closed6 goto refused
            }
            chain refused {
                meta l4proto tcp reject with tcp reset
                reject with icmpx admin-prohibited
            }
        }
        """

    /// Returns the `nft` commands that refuse everything but DNS to these addresses, to run after `routerRules`.
    static func blockingRules(addresses: [String]) -> [String] {
        guard !addresses.isEmpty else { return [] }
        let rules = addresses.map { "\($0.contains(":") ? "ip6" : "ip") daddr \($0) goto refused" }
        return (["meta l4proto { tcp, udp } th dport 53 accept"] + rules).map { "add rule inet steps passing \($0)" }
    }

    /// Returns the `nft` commands that replace or extend the router's sets of blocked addresses and ports.
    static func blockingRules(_ pairs: (v4: [PeerAddress], v6: [PeerAddress]), replaces: Bool) -> [String] {
        [("closed4", pairs.v4), ("closed6", pairs.v6)].flatMap { name, pairs in
            let elements = pairs.map { "\($0.host) . \($0.port)" }.joined(separator: ", ")
            return (replaces ? ["flush set inet steps \(name)"] : [])
                + (pairs.isEmpty ? [] : ["add element inet steps \(name) { \(elements) }"])
        }
    }

    // MARK: Firewall probe

    private static let probeIndexes = (host: 11, end: 12)

    /// The destination address of the firewall probe.
    var probe: String { range[Self.probeIndexes.end] }
    var probeInterface: String { "\(interface)t" }

    /// Returns the `ip` commands for the probe's namespace; `path` is the host's network namespace.
    func probeLinks(host path: String) -> [String] {
        let near = range[Self.probeIndexes.host]
        return [
            "link add eth0 type veth peer name \(probeInterface) netns \(path)", "link set eth0 up",
            "addr add \(probe) peer \(near) dev eth0", "route add default via \(near) dev eth0",
        ]
    }

    /// The `ip` commands for the host's end of the probe's link.
    var hostLinksToProbe: [String] {
        [
            "link set \(probeInterface) up",
            "addr add \(range[Self.probeIndexes.host]) peer \(probe) dev \(probeInterface)",
        ]
    }

    // MARK: Steps

    /// The number of step addresses, after which they are reused.
    var stepsMax: Int { range.count - 1 - Self.stepIndexMin }

    /// Returns the `ip` commands for the namespace of step `number`; `path` is the router's namespace.
    func stepLinks(_ number: Int, router path: String) -> [String] {
        let index = Self.stepIndexMin + number % stepsMax
        let lines = [
            "link set lo up", "link add eth0 type veth peer name s\(index) netns \(path)",
            "addr add \(range[index])/32 dev eth0", "link set eth0 mtu \(mtu) up", "route add \(router) dev eth0",
            "route add default via \(router) dev eth0",
        ]
        guard hasIPv6 else { return lines }
        return lines + [
            "addr add \(prefix6):\(String(index, radix: 16))/128 dev eth0 nodad",
            "route add default via fe80::1 dev eth0",
        ]
    }

    /// Returns the `ip` commands for the router's end of a step's link, to run after `stepLinks`.
    func routerLinks(toStep number: Int) -> [String] {
        let index = Self.stepIndexMin + number % stepsMax
        let lines = ["link set s\(index) mtu \(mtu) up", "route add \(range[index]) dev s\(index)"]
        guard hasIPv6 else { return lines }
        return lines + [
            "addr add fe80::1/64 dev s\(index) nodad",
            "route add \(prefix6):\(String(index, radix: 16)) dev s\(index)",
        ]
    }
}
