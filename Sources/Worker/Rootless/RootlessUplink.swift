internal import Files
internal import Glibc
internal import Isolation
internal import Processes
internal import Synchronization

/// Connects a rootless node's router to the host's network through slirp4netns or pasta.
final class RootlessUplink: Sendable {
    /// The subnet between the router and the program; it is link-local, so that it shadows no real network.
    private static let (range, address, gateway) = ("169.254.254.0/24", "169.254.254.100", "169.254.254.2")
    /// slirp4netns supports only these addresses.
    private static let (range6, address6, gateway6) = ("fd00::/64", "fd00::100", "fe80::2")
    /// The program terminates TCP itself, so packets of this size never reach a wire; they save most of its CPU time.
    static let mtu = 65_520
    private static let device = "/dev/net/tun"
    /// The number of checks, 10 ms apart, for the program's interface.
    private static let startRoundsMax = 3_000

    /// Additional `nft` rules for the router; the program would map some of these addresses to the host's loopback.
    static let rules = """
        table inet steps {
            chain staying {
                type filter hook forward priority filter - 1;
                iifname "uplink" accept
                ip daddr { 0.0.0.0/8, 127.0.0.0/8, \(range), 224.0.0.0/3 } goto refused
                ip6 daddr { ::/64, \(range6), fe80::/9, ff00::/8 } goto refused
            }
            chain leaving {
                type nat hook postrouting priority srcnat;
                oifname "uplink" masquerade fully-random
            }
        }
        """

    private let router: NetworkNamespace
    private let hasIPv6: Bool
    private let ip: NetworkTool
    private let running = Mutex<ChildProcess?>(nil)

    init(of router: NetworkNamespace, hasIPv6: Bool, ip: NetworkTool) {
        self.router = router
        self.hasIPv6 = hasIPv6
        self.ip = ip
    }

    private static var program: String? { NetworkTool.find("slirp4netns") ?? NetworkTool.find("pasta") }

    /// Returns the reason and remedy if this host cannot provide an uplink, or nil.
    static func unavailableReason() -> String? {
        guard program != nil else {
            return "neither `slirp4netns` nor `pasta` is installed: install the package slirp4netns"
        }
        do { _ = try FileDescriptor.open(device, O_RDWR) } catch {
            return "\(error): run `sudo modprobe tun; sudo chmod 666 \(device)`, or give the container that device"
        }
        return nil
    }

    /// Starts the program unless it is running.
    func connect() throws {
        try running.withLock { running in
            if let process = running, !process.hasEnded { return }
            running?.wait()
            running = nil
            running = try start()
        }
    }

    func stop() {
        running.withLock { running in
            running?.kill()
            running?.wait()
            running = nil
        }
    }

    /// Both programs create their own mount namespace, so the guard process kills them if the node is killed.
    private func start() throws -> ChildProcess {
        guard let program = Self.program else {
            throw OperationError.needsRoot(Self.unavailableReason() ?? "no uplink")
        }
        let log = try FileDescriptor.open(ip.directory + "/uplink.log", O_WRONLY | O_CREAT | O_TRUNC, mode: 0o600)
        let command = [program] + options(isPasta: program.hasSuffix("/pasta"))
        let process = try ChildProcess(command, input: router.descriptor, output: log, errors: log)
        do {
            let (lines, ip) = (links, ip)
            let isUp = try router.run {
                for _ in 0..<Self.startRoundsMax where if_nametoindex("uplink") == 0 && !process.hasEnded {
                    poll(nil, 0, 10)
                }
                guard if_nametoindex("uplink") != 0, !process.hasEnded else { return false }
                try ip.run(lines)
                return true
            }
            if isUp { return process }
            let said = (FileDescriptor.text(at: log.procPath) ?? "").split(separator: "\n").suffix(3)
            throw OperationError.needsRoot("\(program) did not create its interface: \(said.joined(separator: "; "))")
        } catch {
            process.kill()
            process.wait()
            throw error
        }
    }

    private func options(isPasta: Bool) -> [String] {
        // Pass the router's namespace as standard input, because pasta drops the right to read the node's descriptors.
        let words =
            isPasta
            ? "--foreground --quiet --runas 0:0 --no-map-gw --no-dhcp --no-dhcpv6 --no-ra --no-netns-quit "
                + "-t none -u none -T none -U none -I uplink -a \(Self.address) -n 24 -g \(Self.gateway) "
                + (hasIPv6 ? "-a \(Self.address6) -g \(Self.gateway6)" : "--ipv4-only") + " --netns /proc/self/fd/0"
            : "--mtu \(Self.mtu) --cidr \(Self.range) --disable-host-loopback --disable-dns --enable-sandbox "
                + "--enable-seccomp \(hasIPv6 ? "--enable-ipv6" : "") --netns-type path /proc/self/fd/0 uplink"
        return words.split(separator: " ").map(String.init)
    }

    /// The `ip` commands for the router.
    private var links: [String] {
        let lines = [
            "link set uplink mtu \(Self.mtu) up", "addr add \(Self.address)/24 dev uplink",
            "route add default via \(Self.gateway) dev uplink",
        ]
        guard hasIPv6 else { return lines }
        return lines + [
            "addr add \(Self.address6)/128 dev uplink nodad", "route replace default via \(Self.gateway6) dev uplink",
        ]
    }
}
