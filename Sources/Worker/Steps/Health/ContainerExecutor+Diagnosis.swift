internal import Files
internal import Glibc
package import Interfaces
internal import LLB
internal import Tasks

/// The checks of `peerbuild doctor` that concern the machine on which steps run.
extension ContainerExecutor {
    /// The number of queries sent to each name server, one per second.
    private static let queriesMax = 3

    /// Checks the cgroup controllers, the network of steps and the name servers, by using each.
    package func diagnose() async -> [Finding] {
        async let names = try? await BlockingThread.run { [dns = configuration.network.dns] in Self.diagnose(dns) }
        let cgroups = try? await BlockingThread.run { [self] in diagnoseCgroups() }
        return await [cgroups, diagnoseNetwork(), names].compactMap(\.self)
    }

    private func diagnoseCgroups() -> Finding {
        let cgroup = Cgroup(path: configuration.cgroupParent + "/doctor-" + nextID())
        let isCreated = StepCgroup.make(cgroup, devices: nil) != nil
        defer { cgroup.remove() }
        let missing = [("memory", cgroup.memoryLimitFile), ("pids", cgroup.pidsLimitFile)]
            .filter { access($1, W_OK) != 0 }.map(\.0)
        if missing.isEmpty {
            return Finding(.ok, .cgroups, "cgroup \(Cgroup.isUnified ? "v2" : "v1") limits memory and processes")
        }
        let message = "steps have no \(missing.joined(separator: " and no ")) limit, so a step can exhaust the machine"
        guard UserNamespace.current == nil else {
            return Finding(
                .warning, .cgroups, message,
                remedy: "delegate a cgroup v2 to the node (docs/how-to/deploy/rootless.md)")
        }
        guard isCreated else {
            return Finding(
                .error, .cgroups, "no cgroup can be created in \(Cgroup.root)",
                remedy: "mount it writable and run the node as root (in Docker: --privileged)")
        }
        return Finding(
            .warning, .cgroups, message,
            remedy: "enable the controller in \(Cgroup.root), and in a container keep the image's entrypoint")
    }

    private func diagnoseNetwork() async -> Finding {
        guard networks.isNeeded(.unset) else {
            return Finding(.ok, .firewall, "not checked: the network mode is \(configuration.network.mode.rawValue)")
        }
        await probeNetwork(maxAge: .zero)
        guard let problem = networkProblem else { return Finding(.ok, .firewall, "packets of steps are forwarded") }
        var finding = Finding(.error, .firewall, describing: problem, separator: ": ")
        if finding.remedy.isEmpty { finding.remedy = "see the node's log, or use --network-mode host" }
        return finding
    }

    private static func diagnose(_ dns: DNSSettings) -> Finding {
        let servers = ResolvConf.ofHost.overridden(by: dns).nameServers
        let silent = servers.filter { !answers($0) }
        guard servers.isEmpty || !silent.isEmpty else {
            return Finding(.ok, .dns, "name servers answer: " + servers.joined(separator: ", "))
        }
        // Not an error: a machine may resolve all names by a proxy or /etc/hosts.
        return Finding(
            .warning, .dns,
            servers.isEmpty
                ? "/etc/resolv.conf lists no name server"
                : "name servers do not answer: " + silent.joined(separator: ", "),
            remedy: "set working servers in /etc/resolv.conf or in [dns], and allow UDP port 53 to them")
    }

    /// Whether the server answers a query for the address of `localhost`, with whatever result (RFC 1035, 4.1).
    private static func answers(_ server: String) -> Bool {
        guard let socket = try? NetworkSocket.open(server, "53", SOCK_DGRAM, .connect) else { return false }
        let query: [UInt8] = [0x70, 0x62, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 9] + Array("localhost".utf8) + [0, 0, 1, 0, 1]
        return withExtendedLifetime(socket) {
            (0..<queriesMax).contains { _ in
                var byte: UInt8 = 0
                return send(socket.number, query, query.count, 0) > 0 && socket.isReadable(withinMilliseconds: 1_000)
                    && recv(socket.number, &byte, 1, 0) > 0
            }
        }
    }
}
