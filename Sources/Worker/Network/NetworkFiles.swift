internal import LLB

/// `/etc/hosts` and `/etc/resolv.conf` as steps see them.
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
        // Its content depends on the step's network, which may still be in the making.
        try RunDirectory.write([], to: "\(directory)/resolv.conf", mode: 0o644)
    }

    /// The machine's file with the node's `[dns]` settings; a step asks its router where it can't reach a server itself.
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
