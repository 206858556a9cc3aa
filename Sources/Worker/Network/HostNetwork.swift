internal import Files
internal import Glibc
internal import OCI

/// What the node's own network is like, and the settings of it that steps need.
package struct HostNetwork {
    /// Destinations of routes but the default one.
    package private(set) var routed: [IPv4Subnet] = []
    /// The interface of the default route with the least metric; nil when there is none.
    package private(set) var defaultInterface: String?

    private static let routesFile = "/proc/net/route"
    private static let settings = "/proc/sys/net/"
    /// Ethernet's, where no interface says another.
    private static let mtuDefault = 1500

    /// Reads the text of `/proc/net/route`: numbers in hexadecimal, addresses in network byte order.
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

    /// The addresses that stand for all machines of a network, this one included.
    var broadcastAddresses: Set<String> { Set(routed.filter { $0.count > 2 }.map { $0[$0.count - 1] }) }

    /// Largest packet on the way out, so that steps send none that would have to be cut.
    var mtu: Int {
        let text = defaultInterface.flatMap { FileDescriptor.text(at: "/sys/class/net/\($0)/mtu") } ?? ""
        return Int(text.filter(\.isNumber)) ?? Self.mtuDefault
    }

    // MARK: Forwarding

    /// Why this machine gives steps no network of their own, with what helps; nil when nothing speaks against it.
    static func unavailableReason() -> String? {
        for (program, package) in [("ip", "iproute2"), ("nft", "nftables")] where NetworkTool.find(program) == nil {
            return "the program `\(program)` is not installed: install the package \(package)"
        }
        guard UserNamespace.current == nil else { return RootlessUplink.unavailableReason() }
        for name in ["CAP_NET_ADMIN", "CAP_SYS_ADMIN"] where !Capabilities.ofThisProcess.contains(name) {
            return "the node lacks \(name): run it as root, and make its container privileged"
        }
        let file = settings + "ipv4/ip_forward"
        guard isOn("ipv4/ip_forward") || access(file, W_OK) == 0 else {
            return "IP forwarding is off and \(file) cannot be written: set net.ipv4.ip_forward=1 on the machine"
        }
        return nil
    }

    /// Switches forwarding on in the calling thread's network, where it is off; gives the settings that were changed.
    static func forward(v6: Bool) throws(SystemError) -> [String] {
        var changed: [String] = []
        if !isOn("ipv4/ip_forward") {
            try write("1", "ipv4/ip_forward")
            changed.append("net.ipv4.ip_forward=1")
        }
        guard v6, !isOn("ipv6/conf/all/forwarding") else { return changed }
        // A router takes no routes from other routers unless it is told to (kernel documentation, ip-sysctl, accept_ra):
        // the machine would lose its own way out.
        for interface in DirectoryListing.names(settings + "ipv6/conf") ?? [] {
            let name = "ipv6/conf/\(interface)/accept_ra"
            if isOn(name) { try write("2", name) }
        }
        try write("1", "ipv6/conf/all/forwarding")
        return changed + ["net.ipv6.conf.all.forwarding=1"]
    }

    private static func isOn(_ name: String) -> Bool { FileDescriptor.text(at: settings + name)?.first == "1" }

    private static func write(_ value: String, _ name: String) throws(SystemError) {
        try FileDescriptor.open(settings + name, O_WRONLY).writeAll(Array(value.utf8), name: settings + name)
    }

    /// Names this network until the machine starts again: nodes that say the same have all their addresses in common.
    package static let mark: String = {
        let network = stat.of("/proc/self/ns/net", followingLinks: true).map { "\($0.st_ino)" } ?? ""
        let boot = FileDescriptor.text(at: "/proc/sys/kernel/random/boot_id") ?? ""
        return String(Digest.of(Array("\(boot)\0\(network)".utf8)).hex.prefix(8))
    }()

    /// All that lead to this machine, but those that every machine has for itself.
    static func addresses() -> Set<String> { Set(interfaceAddresses().map(\.address)) }

    /// Those at which other machines may find this one, the oldest interfaces first: cards come before the networks of
    /// containers.
    ///
    /// Link-local ones and those between the node and its steps lead nowhere from there.
    package static func routableAddresses() -> [String] {
        interfaceAddresses().filter { entry in
            !RouterScripts.isOwn(interface: entry.interface)
                && !["169.254.", "fe80:"].contains { entry.address.hasPrefix($0) }
        }.sorted { if_nametoindex($0.interface) < if_nametoindex($1.interface) }.map(\.address)
    }

    private static func interfaceAddresses() -> [(interface: String, address: String)] {
        var first: UnsafeMutablePointer<ifaddrs>?
        guard getifaddrs(&first) == 0 else { return [] }
        defer { freeifaddrs(first) }
        var found: [(interface: String, address: String)] = []
        var next = first
        while let entry = next?.pointee {
            next = entry.ifa_next
            guard let address = entry.ifa_addr else { continue }
            let family = Int32(address.pointee.sa_family)
            guard family == AF_INET || family == AF_INET6 else { continue }
            let length = family == AF_INET ? MemoryLayout<sockaddr_in>.size : MemoryLayout<sockaddr_in6>.size
            var name = [CChar](repeating: 0, count: Int(NI_MAXHOST))
            guard getnameinfo(address, socklen_t(length), &name, socklen_t(name.count), nil, 0, NI_NUMERICHOST) == 0
            else { continue }
            let text = String(decoding: name.prefix { $0 != 0 }.map(UInt8.init(bitPattern:)), as: UTF8.self)
            // The loopback interface may have others, such as one that routers lead to several machines.
            if text == "::1" || text.hasPrefix("127.") { continue }
            // Link-local ones have their interface's name behind them.
            found.append((String(cString: entry.ifa_name), String(text.prefix { $0 != "%" })))
        }
        return found
    }
}
