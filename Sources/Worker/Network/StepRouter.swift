internal import ClusterModel
internal import Files
internal import Glibc
internal import Isolation
internal import OCI
internal import Synchronization
internal import Tasks

/// A network namespace that routes between the namespaces of steps and the host.
///
/// It blocks traffic from steps to each other and to nodes. No other firewall has rules in it, and it disappears when
/// the node's process exits for any reason. The host gets one interface, one nftables table, and rules for that
/// interface in its `HostFirewall`, and follows a `ForwardingPlan`. A rootless node adds none of these and uses a
/// `RootlessUplink`.
final class StepRouter: Sendable {
    /// The number of subnets and names to try, because another process can take one between the check and its use.
    private static let attemptsMax = 16
    private static let probePort = "9"
    /// Three seconds in all: on a busy machine a new link comes up late, and a lost ARP request is repeated after one second.
    private static let probesMax = 30
    private static let probeTimeoutMilliseconds: Int32 = 100

    private let scripts: RouterScripts
    private let ip: NetworkTool
    private let nft: NetworkTool
    private let router: NetworkNamespace
    private let firewall: HostFirewall
    private let forwarding: HostForwarding
    private let notice: @Sendable (String) -> Void
    /// Nil unless the node is rootless.
    private let uplink: RootlessUplink?
    private let blocked: Mutex<(ports: BlockedPorts, localAddresses: Set<String>)>
    private let relays = Mutex<[String: DNSForwarder]>([:])
    private let steps = Atomic(0)

    /// Creates a router and connects it to the host; `directory` holds temporary scripts.
    init(_ settings: StepNetworkSettings, blocked ports: BlockedPorts, root: String, directory: String) throws {
        guard let ip = NetworkTool("ip", options: ["-batch", "-"], directory: directory),
            let nft = NetworkTool("nft", options: ["-f", "-"], directory: directory)
        else { throw OperationError.unsupported(HostNetwork.unavailableReason() ?? "ip or nft is missing") }
        self.ip = ip
        self.nft = nft
        let host = try NetworkNamespace.ofThisProcess()
        let (router, scripts) = try Self.connect(settings, root: root, host: host, ip: ip)
        self.router = router
        self.scripts = scripts
        firewall = HostFirewall(interface: scripts.interface, nft: nft)
        forwarding = try HostForwarding(
            interface: scripts.interface, needsIPv6: scripts.hasIPv6, nft: nft, notice: settings.notice)
        notice = settings.notice
        let local = HostNetwork.addresses()
        blocked = Mutex((ports, local))
        uplink = UserNamespace.current.map { _ in RootlessUplink(of: router, hasIPv6: scripts.hasIPv6, ip: ip) }
        var rules = [RouterScripts.routerRules] + RouterScripts.blockingRules(addresses: settings.blockedAddresses)
        if uplink != nil { rules.append(RootlessUplink.rules) }
        let route: () throws -> Void = { [rules] in
            try router.run {
                try HostNetwork.forward(v6: scripts.hasIPv6)
                try nft.run(rules + Self.blockingRules(ports, local))
            }
        }
        guard uplink == nil else {
            try route()
            return
        }
        do {
            // `nft` starts slowly, so run these in parallel.
            let hiding = BlockingThread.begin { Result<String, any Error> { try nft.run(scripts.hostRules) } }
            let opening = BlockingThread.begin { [self] in openFirewall() }
            let limiting = BlockingThread.begin { [forwarding] in Result<Void, any Error> { try forwarding.start() } }
            let routing = Result<Void, any Error> { try route() }
            _ = opening.wait()
            let limited: Result<Void, any Error> = limiting.wait()
            _ = try hiding.wait().get()
            try routing.get()
            try limited.get()
        } catch {
            close()
            throw error
        }
    }

    private static func connect(
        _ settings: StepNetworkSettings, root: String, host: NetworkNamespace, ip: NetworkTool
    ) throws -> (NetworkNamespace, RouterScripts) {
        let machine = HostNetwork.current()
        let resolvers = ResolvConf.ofHost.overridden(by: settings.dns).nameServers
        let hasIPv6 = HostNetwork.addresses().contains { $0.contains(":") && !$0.hasPrefix("fe80:") }
        var failure: any Error = OperationError.unsupported(
            "all candidate subnets overlap routes of the machine; name an unused one with --network-range")
        for attempt in 0..<attemptsMax {
            let id = String(Digest.of(Array("\(root)\0\(attempt)".utf8)).hex.prefix(8))
            // The name belongs to a node in another container with the same root path.
            if if_nametoindex(RouterScripts.interface(id)) != 0 { continue }
            let free: [IPv4Subnet] = StepSubnets.candidates(
                routed: machine.routed, addresses: HostNetwork.routableAddresses() + resolvers,
                seed: UInt8(id.prefix(2), radix: 16) ?? 0)
            guard let range = settings.range ?? free.first else { break }
            let isRootless = UserNamespace.current != nil
            let mtu = isRootless ? RootlessUplink.mtu : machine.mtu
            let scripts = RouterScripts(id: id, range: range, mtu: mtu, hasIPv6: hasIPv6)
            do {
                let router = try NetworkNamespace.make()
                let links: [String] = isRootless ? scripts.routerAddresses : scripts.routerLinks(host: host.path)
                try router.run { _ = try ip.run(links) }
                if !isRootless { try ip.run(scripts.hostLinks) }
                return (router, scripts)
            } catch {
                // The veth link disappears with the router's namespace.
                failure = error
            }
        }
        throw failure
    }

    // MARK: Blocked ports

    /// Replaces the set of blocked ports, also for running steps.
    ///
    /// Does nothing if neither the ports nor the host's addresses have changed.
    func block(_ ports: BlockedPorts) throws {
        let local = HostNetwork.addresses()
        // Hold the lock while `nft` runs, so that the latest update wins.
        try blocked.withLock { blocked in
            if blocked.ports == ports, blocked.localAddresses == local { return }
            let isAddition = blocked.localAddresses == local && ports.listeners.isSuperset(of: blocked.ports.listeners)
            let listeners = isAddition ? ports.listeners.subtracting(blocked.ports.listeners) : ports.listeners
            let lines = Self.blockingRules(BlockedPorts(listeners), local, replaces: !isAddition)
            if !lines.isEmpty { try router.run { [nft] in _ = try nft.run(lines) } }
            blocked = (ports, local)
        }
    }

    /// Returns the `nft` commands for the router.
    private static func blockingRules(
        _ ports: BlockedPorts, _ localAddresses: Set<String>, replaces: Bool = true
    ) -> [String] {
        var ports = ports
        // A rootless node cannot add the host rule that drops broadcasts.
        if UserNamespace.current != nil {
            let all = Set(ports.listeners.flatMap(\.ports))
            ports.listeners.insert(.init(hosts: HostNetwork.current().broadcastAddresses, ports: all))
        }
        return RouterScripts.blockingRules(ports.pairs(localAddresses: localAddresses), replaces: replaces)
    }

    // MARK: Steps

    /// Starts the uplink program of a rootless node, or restarts it if it has died.
    func connectUplink() throws { try uplink?.connect() }

    /// Creates a network namespace that is connected to this router.
    func connectStep() throws -> NetworkNamespace {
        // Addresses are reused, and the previous user of one may still exist.
        for _ in 1..<Self.attemptsMax {
            if let step = try? connectNextStep() { return step }
        }
        return try connectNextStep()
    }

    private func connectNextStep() throws -> NetworkNamespace {
        let number = steps.add(1, ordering: .relaxed).newValue
        let step = try NetworkNamespace.make()
        let (ip, scripts, path) = (ip, scripts, router.path)
        try step.run { _ = try ip.run(scripts.stepLinks(number, router: path)) }
        try router.run { _ = try ip.run(scripts.routerLinks(toStep: number)) }
        return step
    }

    /// Returns the address of a DNS forwarder to `server`, which is host-local and unreachable for steps.
    ///
    /// Returns nil if all forwarder addresses are in use.
    func nameServer(for server: String) throws -> String? {
        try relays.withLock { relays in
            if let relay = relays[server] { return relay.address }
            guard relays.count < scripts.nameServers.count else { return nil }
            let relay = try DNSForwarder(at: scripts.nameServers[relays.count], in: router, server: server)
            relays[server] = relay
            return relay.address
        }
    }

    /// Adds the rules that the machine's firewall needs to forward packets of steps; returns whether any was missing.
    func openFirewall() -> Bool {
        let changed = uplink == nil ? firewall.allow() : []
        guard !changed.isEmpty else { return false }
        notice("steps need forwarding: \(scripts.interface) was allowed in \(changed.joined(separator: ", "))")
        return true
    }

    /// Returns the reason and remedy if the firewall blocks steps; nil if packets pass or the probe cannot run.
    func firewallProblem() -> String? {
        guard uplink == nil, (try? probePasses()) == false else { return nil }
        return
            "this machine's firewall does not forward the packets of steps: allow forwarding from and to the interface "
            + "\(scripts.interface) (`nft list ruleset` and `iptables-legacy -S FORWARD` show the rules)"
    }

    /// Tests whether the host's firewall forwards the packets of steps; Docker and ufw drop them by default.
    ///
    /// Rules come from many tools and in several forms, so the probe sends a real packet from the router to a temporary
    /// network namespace.
    private func probePasses() throws -> Bool {
        let host = try NetworkNamespace.ofThisProcess()
        let end = try NetworkNamespace.make()
        let (ip, scripts) = (ip, scripts)
        // The kernel removes the link of the previous probe in the background.
        if if_nametoindex(scripts.probeInterface) != 0 { _ = try? ip.run(["link delete \(scripts.probeInterface)"]) }
        try end.run { _ = try ip.run(scripts.probeLinks(host: host.path)) }
        // The veth link disappears with the namespace at its other end.
        try ip.run(scripts.hostLinksToProbe)
        let address = scripts.probe
        let receiver = try end.run { try NetworkSocket.open(address, Self.probePort, SOCK_DGRAM, .bind) }
        let sender = try router.run { try NetworkSocket.open(address, Self.probePort, SOCK_DGRAM, .connect) }
        for _ in 0..<Self.probesMax {
            _ = send(sender.number, [0], 1, 0)
            if receiver.isReadable(withinMilliseconds: Self.probeTimeoutMilliseconds) { return true }
        }
        return false
    }

    // MARK: Shutdown

    /// Removes the router's interface and rules from the host, and those that killed nodes left behind.
    func close() {
        for relay in relays.withLock({ Array($0.values) }) { relay.stop() }
        if let uplink { return uplink.stop() }
        _ = try? ip.run(["link delete \(scripts.interface)"])
        forwarding.stop()
        removeOrphanedTables()
        firewall.removeOrphanedRules()
    }

    /// Deletes the nftables tables whose interface no longer exists, because their node is gone.
    func removeOrphanedTables() {
        guard let tables = try? nft.run(["list tables inet"]) else { return }
        let prefix = "table inet \(RouterScripts.tablePrefix)"
        for line in tables.split(separator: "\n") where line.hasPrefix(prefix) {
            let id = String(line.dropFirst(prefix.count))
            guard UInt32(id, radix: 16) != nil, if_nametoindex(RouterScripts.interface(id)) == 0 else { continue }
            _ = try? nft.run(["delete \(line)"])
        }
    }
}
