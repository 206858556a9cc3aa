internal import Files
internal import Glibc
internal import IPAddresses
internal import OCI

/// The routes and addresses of the node's network namespace, and the sysctls that steps need in it.
package struct HostNetwork {
    /// The destinations of all routes except the default route.
    package private(set) var routed: [IPv4Subnet] = []
    /// The interface of the default route with the lowest metric; nil if there is none.
    package private(set) var defaultInterface: String?

    private static let routesFile = "/proc/net/route"
    private static let settings = "/proc/sys/net/"
    /// Ethernet's MTU, used if the interface's is unknown.
    private static let mtuDefault = 1500

    /// Parses `/proc/net/route`, which has hexadecimal numbers and addresses in network byte order.
    package init(routes text: String) {
        var metric = Int.max
        for line in text.split(separator: "\n").dropFirst() {
            let fields = line.split(whereSeparator: \.isWhitespace)
            guard fields.count > 7, let destination = UInt32(fields[1], radix: 16),
                let mask = UInt32(fields[7], radix: 16)
            else { continue }
            if mask != 0 {
                let length = mask.nonzeroBitCount
                if let block = IPv4Subnet(UInt32(bigEndian: destination), prefixLength: length) {
                    routed.append(block)
                }
            } else if let own = Int(fields[6]), own < metric {
                metric = own
                defaultInterface = String(fields[0])
            }
        }
    }

    static func current() -> HostNetwork { HostNetwork(routes: FileDescriptor.text(at: routesFile) ?? "") }

    /// The broadcast addresses of the routed subnets.
    var broadcastAddresses: Set<String> { Set(routed.filter { $0.count > 2 }.map { $0[$0.count - 1] }) }

    /// The MTU of the default route, which steps use to avoid fragmentation.
    var mtu: Int {
        let text = defaultInterface.flatMap { FileDescriptor.text(at: "/sys/class/net/\($0)/mtu") } ?? ""
        return Int(text.filter(\.isNumber)) ?? Self.mtuDefault
    }

    // MARK: Forwarding

    /// Returns the reason and remedy if this host cannot create networks for steps, or nil.
    static func unavailableReason() -> String? {
        for (program, package) in [("ip", "iproute2"), ("nft", "nftables")] where NetworkTool.find(program) == nil {
            return "the program `\(program)` is not installed: install the package \(package)"
        }
        guard UserNamespace.current == nil else { return RootlessUplink.unavailableReason() }
        for name in ["CAP_NET_ADMIN", "CAP_SYS_ADMIN"] where !LinuxCapabilities.ofThisProcess.contains(name) {
            return "the node lacks \(name): run it as root, and make its container privileged"
        }
        let file = settings + "ipv4/ip_forward"
        guard isOn("ipv4/ip_forward") || access(file, W_OK) == 0 else {
            return "IP forwarding is off and \(file) cannot be written: set net.ipv4.ip_forward=1 on the machine"
        }
        return nil
    }

    /// Enables IP forwarding for all interfaces in the calling thread's network namespace.
    static func forward(v6: Bool) throws(SystemError) {
        if !isOn("ipv4/ip_forward") { try write("1", "ipv4/ip_forward") }
        if v6, !isOn("ipv6/conf/all/forwarding") { try forwardIPv6() }
    }

    /// Enables IPv6 forwarding, which Linux has only for all interfaces at once.
    static func forwardIPv6() throws(SystemError) {
        // With forwarding on, the kernel ignores router advertisements unless accept_ra is 2 (kernel documentation,
        // ip-sysctl), and the host would lose its default route.
        for interface in DirectoryListing.names(settings + "ipv6/conf") ?? [] {
            let name = "ipv6/conf/\(interface)/accept_ra"
            if isOn(name) { try write("2", name) }
        }
        try write("1", "ipv6/conf/all/forwarding")
    }

    /// Returns the names of all interfaces, by their index.
    static func interfaces() -> [UInt32: String] {
        let names: [String] = DirectoryListing.names(settings + "ipv4/conf") ?? []
        return Dictionary(names.map { (if_nametoindex($0), $0) }.filter { $0.0 != 0 }) { first, _ in first }
    }

    static func isOn(_ name: String) -> Bool { FileDescriptor.text(at: settings + name)?.first == "1" }

    static func write(_ value: String, _ name: String) throws(SystemError) {
        try FileDescriptor.open(settings + name, O_WRONLY).writeAll(Array(value.utf8), name: settings + name)
    }

    /// Identifies this network namespace until the next boot; nodes with the same value share all addresses.
    package static let mark: String = {
        let network = stat.of("/proc/self/ns/net", followingLinks: true).map { "\($0.st_ino)" } ?? ""
        let boot = FileDescriptor.text(at: "/proc/sys/kernel/random/boot_id") ?? ""
        return String(Digest.of(Array("\(boot)\0\(network)".utf8)).hex.prefix(8))
    }()

    /// Returns all addresses of this host except loopback addresses.
    static func addresses() -> Set<String> { Set(interfaceAddresses().map(\.address.text)) }

    /// Returns the addresses at which other hosts may reach this one, excluding link-local ones and those of step
    /// networks.
    ///
    /// They are sorted by interface index, so physical interfaces come before container networks.
    package static func routableAddresses() -> [String] {
        interfaceAddresses().filter { !RouterScripts.isOwn(interface: $0.interface) && !$0.address.isLinkLocal }
            .sorted { if_nametoindex($0.interface) < if_nametoindex($1.interface) }.map(\.address.text)
    }

    private static func interfaceAddresses() -> [(interface: String, address: IPAddress)] {
        // Filter by address: the loopback interface may also have routable addresses, such as anycast ones.
        (IPAddress.ofInterfaces() ?? []).filter { !$0.address.isLoopback }
    }
}
