package import ClusterModel
internal import UVLoop

extension PeerAddress {
    /// Documentation addresses (RFC 5737, RFC 3849) for querying the default routes; nothing is sent to them.
    private static let routeTargets = [
        SocketAddress(host: "192.0.2.1", port: 9), SocketAddress(host: "2001:db8::1", port: 9),
    ]

    /// Returns the addresses at which peers can reach a socket bound to `bound`, best first.
    ///
    /// For a wildcard address, the candidates are the source addresses of the routes to `seeds`, then those of the
    /// default routes, then those of the interfaces. The result has one IPv4 address and, for an IPv6 socket, one IPv6
    /// address.
    package static func reachable(at bound: PeerAddress, seeds: [PeerAddress]) -> [PeerAddress] {
        guard SocketAddress(bound).isWildcard else { return [bound] }
        let isDual = bound.host == "::"
        let targets = seeds.map { SocketAddress($0) } + routeTargets
        var found: [SocketAddress] = []
        for address in targets.compactMap({ SocketAddress.ofRoute(to: $0) }) + NetworkInterface.all.map(\.address) {
            guard !address.isWildcard, !address.isLinkLocal, isDual || !address.isIPv6,
                !found.contains(where: { $0.isIPv6 == address.isIPv6 })
            else { continue }
            found.append(address)
        }
        return found.map { PeerAddress(host: $0.host, port: bound.port) }
    }
}
