internal import LLB

/// Writes `/etc/hosts` and `/etc/resolv.conf` for steps.
enum NetworkFiles {
    static let all = [
        (name: "hosts", destination: "/etc/hosts"), (name: "resolv.conf", destination: "/etc/resolv.conf"),
    ]

    static func write(into directory: String, hostname: String, extraHosts: [Pb_HostIP]) throws {
        var hosts = "127.0.0.1\tlocalhost \(hostname)\n::1\tlocalhost ip6-localhost ip6-loopback\n"
        for host in extraHosts {
            guard !host.host.contains(where: \.isNewline), !host.ip.contains(where: \.isNewline) else {
                throw OperationError.invalid("the extra host \"\(host.host)\" has a line break")
            }
            hosts += "\(host.ip)\t\(host.host)\n"
        }
        try RunDirectory.write(Array(hosts.utf8), to: "\(directory)/hosts", mode: 0o644)
        // The contents depend on the step's network, which may not be ready yet.
        try RunDirectory.write([], to: "\(directory)/resolv.conf", mode: 0o644)
    }

    /// Writes the host's file with the `[dns]` overrides; the router's forwarder replaces servers that a step cannot
    /// reach.
    static func writeResolver(into directory: String, _ connection: NetworkPool.Connection, dns: DNSSettings) throws {
        let machine = ResolvConf.ofHost.overridden(by: dns)
        let text =
            switch connection {
            case .own(_, let router): try machine.replacingLocalServers(router.nameServer)
            case .host, .none: machine.text
            }
        try RunDirectory.write(Array(text.utf8), to: "\(directory)/resolv.conf", mode: 0o644)
    }
}
