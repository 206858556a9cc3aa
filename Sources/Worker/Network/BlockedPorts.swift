package import ClusterModel
internal import IPAddresses

/// The peer and client ports of all nodes, which steps must not reach.
package struct BlockedPorts: Hashable, Sendable {
    /// One node; each of its ports is blocked at each of its addresses.
    package struct Listener: Hashable, Sendable {
        /// The node's IP addresses; invalid entries are ignored.
        ///
        /// If this host has one of them, the node is considered local.
        package var hosts: Set<String>
        /// The addresses of a node on another host.
        ///
        /// An address that this host also has, such as that of a container bridge, is not blocked, because it does not
        /// lead to that node.
        package var elsewhere: Set<String>
        package var ports: Set<UInt16>
        /// Whether the node runs on this host, so that all local addresses lead to it.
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

    /// Returns all blocked address and port pairs for a host with these addresses.
    package func pairs(localAddresses: Set<String>) -> (v4: [PeerAddress], v6: [PeerAddress]) {
        var all: Set<PeerAddress> = []
        for listener in listeners {
            let isHere = listener.isHere || !listener.hosts.isDisjoint(with: localAddresses)
            let hosts = isHere ? listener.hosts.union(localAddresses) : listener.hosts
            for host in hosts.union(listener.elsewhere.subtracting(localAddresses)) {
                for port in listener.ports { all.insert(PeerAddress(host: host, port: port)) }
            }
        }
        // The hosts come from other members, and go into an nftables script.
        let sorted = all.filter { IPAddress($0.host) != nil }.sorted()
        return (sorted.filter { !$0.host.contains(":") }, sorted.filter { $0.host.contains(":") })
    }
}
