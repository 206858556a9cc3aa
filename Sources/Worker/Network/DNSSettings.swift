internal import Glibc

/// Overrides for the host's `/etc/resolv.conf` in steps (`[dns]`); an empty list keeps the host's value.
package struct DNSSettings: Sendable, Hashable {
    /// IP addresses.
    package var nameServers: [String] = []
    /// Domains that are appended to short names.
    package var searchDomains: [String] = []
    /// Resolver options, such as `ndots:2`.
    package var options: [String] = []

    package init() {}

    /// The name servers that are not IP addresses; an IPv6 address may have a zone.
    package var invalidNameServers: [String] {
        nameServers.filter { server in
            var address = in6_addr()
            return inet_pton(AF_INET, server, &address) != 1
                && inet_pton(AF_INET6, String(server.prefix { $0 != "%" }), &address) != 1
        }
    }
}
