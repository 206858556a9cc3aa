package import ClusterModel
internal import Glibc

/// Where nodes listen, for peers and for clients: what no step may reach.
package struct BlockedPorts: Hashable, Sendable {
    /// One node: each of its ports is closed at each of its addresses.
    package struct Listener: Hashable, Sendable {
        /// IP addresses; others are left out.
        ///
        /// One that this machine has too says that the node is here.
        package var hosts: Set<String>
        /// Addresses of another machine.
        ///
        /// One that this machine has too, such as a container bridge's, leads here, where the node is not.
        package var elsewhere: Set<String>
        package var ports: Set<UInt16>
        /// Whether it is on this machine, whose addresses it has all.
        package var isHere: Bool

        package init(
            hosts: Set<String>, elsewhere: Set<String> = [], ports: Set<UInt16>, isHere: Bool = false
        ) {
            self.hosts = hosts
            self.elsewhere = elsewhere
            self.ports = ports
            self.isHere = isHere
        }
    }

    package var listeners: Set<Listener>

    package init(_ listeners: Set<Listener> = []) { self.listeners = listeners }

    /// Every closed pair of address and port, on a machine with these addresses.
    package func pairs(localAddresses: Set<String>) -> (v4: [PeerAddress], v6: [PeerAddress]) {
        var all: Set<PeerAddress> = []
        for listener in listeners {
            let isHere = listener.isHere || !listener.hosts.isDisjoint(with: localAddresses)
            let hosts = isHere ? listener.hosts.union(localAddresses) : listener.hosts
            for host in hosts.union(listener.elsewhere.subtracting(localAddresses)) {
                for port in listener.ports { all.insert(PeerAddress(host: host, port: port)) }
            }
        }
        let sorted = all.sorted()
        return (sorted.filter { Self.isAddress($0.host, AF_INET) }, sorted.filter { Self.isAddress($0.host, AF_INET6) })
    }

    /// Other members say what goes into a script here: only what the system reads as an address does.
    private static func isAddress(_ text: String, _ family: Int32) -> Bool {
        var address = in6_addr()
        return inet_pton(family, text, &address) == 1
    }
}
