internal import Glibc
package import IPAddresses
internal import Synchronization

/// Decides which addresses a node connects to on behalf of a build.
package struct EgressPolicy: Sendable, Hashable {
    private static let metadataAddresses4 = [
        "169.254.169.254",  // AWS, Azure, Google, Oracle, IBM, OpenStack, DigitalOcean, Hetzner, Akamai and others
        "169.254.170.2", "169.254.170.23",  // Amazon ECS, EKS Pod Identity
        "169.254.169.252",  // GKE's metadata server
        "168.63.129.16",  // Azure's WireServer
        "100.100.100.200",  // Alibaba
        "192.0.0.192",  // Oracle Cloud Classic
        "169.254.0.23",  // Tencent
        "169.254.42.42",  // Scaleway
    ]
    private static let metadataAddresses6 = [
        "fd00:ec2::254", "fd00:ec2::23",  // AWS, EKS Pod Identity
        "fd20:ce::254",  // Google
        "fd00:c1::a9fe:a9fe",  // Oracle
        "fd00:100::100:200",  // Alibaba
        "fd00:42::42",  // Scaleway
        "fd00:a9fe:a9fe::1",  // Akamai
        "fe80::a9fe:a9fe",  // OpenStack
    ]
    /// The addresses of cloud metadata services, also behind the well-known NAT64 prefix (RFC 6052).
    ///
    /// The rest of 169.254.0.0/16 stays reachable: it has package mirrors, NodeLocal DNS and the host of Podman.
    package static let metadataAddresses =
        metadataAddresses4 + metadataAddresses6 + metadataAddresses4.compactMap(behindNAT64)
    /// The well-known names of those services, for requests whose name a proxy resolves.
    package static let metadataNames = [
        "metadata.google.internal", "metadata.goog", "metadata.tencentyun.com", "instance-data.ec2.internal",
    ]
    private static let metadata = Set(metadataAddresses.compactMap { IPAddress($0) })
    /// Google's and Azure's resolvers have the address of a metadata service.
    private static let dnsPort: UInt16 = 53

    package var allowsMetadata: Bool
    /// The ports of this node, which are blocked at all addresses of its machine.
    package var ownPorts: Set<UInt16>
    /// Whether this machine's loopback addresses may be reached for more than DNS.
    package var allowsLoopback = true
    /// The ports of the other nodes; nil allows them.
    package var memberPorts: MemberPorts?

    package init(allowsMetadata: Bool = false, ownPorts: Set<UInt16> = []) {
        self.allowsMetadata = allowsMetadata
        self.ownPorts = ownPorts
    }

    /// Returns why a connection is blocked, or nil if it is allowed; `local` returns the machine's addresses.
    package func refusal(of address: IPAddress, port: UInt16, local: () -> Set<IPAddress>?) -> String? {
        if !allowsMetadata, port != Self.dnsPort, Self.metadata.contains(address) {
            return Self.metadataRefusal("\(address):\(port)")
        }
        if !allowsLoopback, port != Self.dnsPort, address.isLoopback || address.isUnspecified {
            return Self.loopbackRefusal("\(address):\(port)")
        }
        func isLocal(_ address: IPAddress) -> Bool {
            address.isLoopback || address.isUnspecified || local()?.contains(address) != false
        }
        // A node on this machine may listen on all of its addresses.
        let members = memberPorts?.addresses(at: port) ?? []
        let isOwn = ownPorts.contains(port) && isLocal(address)
        guard isOwn || members.contains(address) || members.contains(where: isLocal) && isLocal(address) else {
            return nil
        }
        return "the connection to \(address):\(port) is blocked: it is a port of "
            + "\(isOwn ? "the node itself" : "another node") (--bind, --addr or --http); serve the content on another port"
    }

    /// Returns why a connection to a `sockaddr` is blocked, or nil if it is allowed or not an IP address.
    package func refusal(ofSocketAddress bytes: UnsafeRawPointer) -> String? {
        IPAddress.parse(socketAddress: bytes).flatMap {
            refusal(of: $0.address, port: $0.port, local: Self.localAddresses)
        }
    }

    /// Returns why a URL is blocked, as far as that is known without resolving its host.
    package func refusal(of url: HTTPAddress) -> String? {
        let host = url.host.hasSuffix(".") ? String(url.host.dropLast()) : url.host
        if !allowsMetadata, Self.metadataNames.contains(host) { return Self.metadataRefusal(url.authority) }
        // RFC 6761 §6.3.
        if !allowsLoopback, ("." + host).hasSuffix(".localhost") { return Self.loopbackRefusal(url.authority) }
        guard let address = IPAddress(anySpelling: host), let port = UInt16(url.effectivePort)
        else { return nil }
        return refusal(of: address, port: port, local: Self.localAddresses)
    }

    private static func localAddresses() -> Set<IPAddress>? { IPAddress.ofInterfaces().map { Set($0.map(\.address)) } }

    /// Returns the address in hexadecimal, because nft rejects a dotted quad after this prefix.
    private static func behindNAT64(_ address: String) -> String? { IPAddress("64:ff9b::" + address)?.text }

    private static func loopbackRefusal(_ destination: String) -> String {
        "the connection to \(destination) is blocked: the build's scope may not reach the node's loopback; use another "
            + "address, or have an administrator set allow-loopback = true for the scope"
    }

    private static func metadataRefusal(_ destination: String) -> String {
        "the connection to \(destination) is blocked: it is a cloud metadata address; "
            + "to allow it, start the node with --allow-cloud-metadata"
    }
}

/// The addresses and ports at which the members of a cluster listen; each policy that has it sees its changes.
package final class MemberPorts: Sendable, Hashable {
    private let addressesByPort = Mutex<[UInt16: Set<IPAddress>]>([:])

    package init() {}

    /// Replaces all entries; hosts that are not IP addresses are ignored.
    package func replace(with listeners: some Sequence<(hosts: Set<String>, ports: Set<UInt16>)>) {
        var all: [UInt16: Set<IPAddress>] = [:]
        for (hosts, ports) in listeners {
            for port in ports { all[port, default: []].formUnion(hosts.compactMap(IPAddress.init(anySpelling:))) }
        }
        addressesByPort.withLock { $0 = all }
    }

    /// Adds one member's entries.
    package func add(hosts: Set<String>, ports: Set<UInt16>) {
        let addresses = hosts.compactMap(IPAddress.init(anySpelling:))
        addressesByPort.withLock { for port in ports { $0[port, default: []].formUnion(addresses) } }
    }

    fileprivate func addresses(at port: UInt16) -> Set<IPAddress> { addressesByPort.withLock { $0[port] ?? [] } }

    package static func == (left: MemberPorts, right: MemberPorts) -> Bool { left === right }
    package func hash(into hasher: inout Hasher) { hasher.combine(ObjectIdentifier(self)) }
}
