internal import ClusterModel
internal import Gossip
internal import Worker

/// The label in which a member announces its listeners other than the advertised addresses, so that peers block them
/// for steps.
///
/// A value such as `1234,@1a2b3c4d,10.0.0.5` has ports, the mark of the member's machine, and addresses.
struct ListenerLabel: Equatable {
    static let key = "peerbuild.api"
    private static let markPrefix = "@"

    /// Always announced.
    private let ports: [String]
    /// The mark and the addresses, announced in this order as far as they fit.
    private let places: [String]

    /// Creates this node's label from its peer and client listeners, and its machine's mark and addresses.
    init(peers: PeerAddress, clients: [PeerAddress], advertised: [PeerAddress], mark: String, addresses: [String]) {
        let open = ([peers] + clients).filter { !$0.isLoopback && $0.port != 0 }
        ports = Set(open.map(\.port)).subtracting(advertised.map(\.port)).sorted().map(String.init)
        // A host name may resolve to any of the machine's addresses.
        let listened: Set<String> = Set(open.map(\.host))
        let single = listened.filter { !["::", "0.0.0.0"].contains($0) && !Self.isName($0) }
        var hosts: [String] = []
        for host in single.sorted() + (single == listened ? [] : addresses)
        where !hosts.contains(host) && !advertised.contains(where: { $0.host == host }) {
            hosts.append(host)
        }
        places = ports.isEmpty && hosts.isEmpty ? [] : [Self.markPrefix + mark] + hosts
    }

    private static func isName(_ host: String) -> Bool { !host.contains(":") && host.contains(where: \.isLetter) }

    /// Writes the label into a member's metadata.
    ///
    /// - Returns: the addresses that do not fit into gossip.
    func write(to metadata: inout MemberMetadata) -> [String] {
        var announced = ports
        var omitted: [String] = []
        for place in places {
            // Without the mark, a peer could not tell whether an address that it also has leads to this node.
            if omitted.first?.hasPrefix(Self.markPrefix) == true {
                omitted.append(place)
                continue
            }
            metadata.labels[Self.key] = (announced + [place]).joined(separator: ",")
            if metadata.isAcceptable { announced.append(place) } else { omitted.append(place) }
        }
        metadata.labels[Self.key] = announced.isEmpty ? nil : announced.joined(separator: ",")
        return omitted.filter { !$0.hasPrefix(Self.markPrefix) }
    }

    /// Returns the listeners that a member has announced.
    ///
    /// `mark` identifies this machine.
    static func listener(of metadata: MemberMetadata, mark: String) -> BlockedPorts.Listener {
        let advertised = [metadata.address] + metadata.alternatives
        var listener = BlockedPorts.Listener(hosts: Set(advertised.map(\.host)), ports: Set(advertised.map(\.port)))
        var hosts: Set<String> = []
        var machine: String?
        for word in (metadata.labels[key] ?? "").split(separator: ",").map(String.init) {
            if let port = UInt16(word) {
                listener.ports.insert(port)
            } else if word.hasPrefix(markPrefix) {
                machine = String(word.dropFirst(markPrefix.count))
            } else {
                hosts.insert(word)
            }
        }
        listener.isHere = machine == mark
        if listener.isHere { listener.hosts.formUnion(hosts) } else { listener.elsewhere = hosts }
        return listener
    }
}

/// Decides when changes of this machine's addresses are announced to the other nodes.
struct AddressAnnouncer {
    /// Container networks may change constantly, and each announcement goes to all members.
    static let intervalMin = Duration.seconds(60)
    /// The time for which a removed address is still announced.
    ///
    /// Steps are blocked from it meanwhile, even if it was reassigned.
    static let removalDelay = Duration.seconds(600)

    private var announced: Set<String>
    private var announcedAt: ContinuousClock.Instant?
    private var lostAt: ContinuousClock.Instant?

    init(_ addresses: [String]) { announced = Set(addresses) }

    /// Returns whether these addresses are due to be announced.
    ///
    /// If so, it records them as announced.
    mutating func isDue(_ addresses: [String], at now: ContinuousClock.Instant) -> Bool {
        if announced == Set(addresses) {
            lostAt = nil
            return false
        }
        if announced.isSuperset(of: addresses) {
            let since = lostAt ?? now
            lostAt = since
            guard now - since >= Self.removalDelay else { return false }
        } else {
            guard announcedAt.map({ now - $0 >= Self.intervalMin }) ?? true else { return false }
        }
        announced = Set(addresses)
        announcedAt = now
        lostAt = nil
        return true
    }
}
