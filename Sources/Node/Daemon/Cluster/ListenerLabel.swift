internal import ClusterModel
internal import Gossip
internal import Worker

/// Where a member listens beside the addresses that it advertises: it tells the others, so that their steps are kept from
/// there.
///
/// Words such as `1234,@1a2b3c4d,10.0.0.5`: ports, the mark of its machine, addresses. It is a label, so that members of
/// all versions pass it on, and older ones close what they read of it.
struct ListenerLabel: Equatable {
    static let key = "peerbuild.api"
    private static let markPrefix = "@"

    /// Told in any case.
    private let ports: [String]
    /// Told while there is room, the first ones first.
    private let places: [String]

    /// A node's own: where it listens for peers and clients, on a machine with this mark and these addresses.
    init(peers: PeerAddress, clients: [PeerAddress], advertised: [PeerAddress], mark: String, addresses: [String]) {
        let open = ([peers] + clients).filter { !$0.isLoopback && $0.port != 0 }
        ports = Set(open.map(\.port)).subtracting(advertised.map(\.port)).sorted().map(String.init)
        // A name may stand for any of the machine's addresses.
        let isOnAll = open.contains { $0.host == "::" || Self.isName($0.host) }
        let isOnIPv4 = isOnAll || open.contains { $0.host == "0.0.0.0" }
        let single = Set(open.map(\.host)).filter { !["::", "0.0.0.0"].contains($0) && !Self.isName($0) }
        var hosts: [String] = []
        for host in single.sorted() + addresses.filter({ $0.contains(":") ? isOnAll : isOnIPv4 })
        where !hosts.contains(host) && !advertised.contains(where: { $0.host == host }) {
            hosts.append(host)
        }
        places = ports.isEmpty && hosts.isEmpty ? [] : [Self.markPrefix + mark] + hosts
    }

    private static func isName(_ host: String) -> Bool { !host.contains(":") && host.contains(where: \.isLetter) }

    /// Puts the label into what a member says of itself.
    ///
    /// - Returns: addresses for which gossip has no room.
    func write(to metadata: inout MemberMetadata) -> [String] {
        var announced = ports
        var omitted: [String] = []
        for place in places {
            // Without the mark, nobody could tell whether an address that he has himself leads here.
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

    /// Where a member listens, as far as it says so; `mark` is that of this machine.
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

/// When the others are told that this machine has got addresses, or lost some.
struct AddressAnnouncer {
    /// Networks of containers may come and go all the time, and each change goes to all members.
    static let intervalMin = Duration.seconds(60)
    /// How long an address is gone before that is told: steps are kept from it meanwhile, whoever has it now.
    static let removalDelay = Duration.seconds(600)

    private var announced: Set<String>
    private var announcedAt: ContinuousClock.Instant?
    private var lostAt: ContinuousClock.Instant?

    init(_ addresses: [String]) { announced = Set(addresses) }

    /// Whether it is time to tell of these; then they count as told.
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
        (announcedAt, lostAt) = (now, nil)
        return true
    }
}
