internal import ClusterModel

/// A node's links by number, and for each peer the link that new streams use.
///
/// That link leads to the peer's newest known boot. The table is confined to the event loop's thread.
struct LinkTable {
    private var links: [UInt64: Link] = [:]
    private var linkOfPeer: [PeerID: UInt64] = [:]
    /// Links by dialed address.
    private var linkOfAddress: [PeerAddress: UInt64] = [:]
    /// The peers' newest boot IDs from the member table.
    private var newestBoots: [PeerID: UInt64] = [:]

    subscript(number: UInt64) -> Link? { links[number] }

    /// An unordered copy of all links, which may close while the caller iterates.
    var all: [Link] { Array(links.values) }
    var count: Int { links.count }
    var isEmpty: Bool { links.isEmpty }
    /// The number of peers to which a stream can be opened without dialing.
    var peersCount: Int { linkOfPeer.count }
    /// The numbers of all links, ascending.
    var numbers: [UInt64] { links.keys.sorted() }
    /// Accepted links whose peer is not authenticated yet.
    var pendingHandshakes: [Link] { links.values.filter { $0.peer == nil && !$0.isDialer } }

    /// Adds a new link; a dialed one is also indexed by its address.
    mutating func add(_ link: Link) {
        precondition(links[link.number] == nil, "link \(link.number) exists: \(link.address)")
        precondition(link.peer == nil && link.failure == nil, "link \(link.number) is no new one: \(link.address)")
        links[link.number] = link
        if link.isDialer { linkOfAddress[link.address] = link.number }
    }

    /// Removes a closed link; another link to its peer, if any, takes over new streams.
    mutating func remove(_ link: Link) {
        precondition(link.failure != nil, "link \(link.number) to \(link.address) is not over")
        links[link.number] = nil
        demote(link)
        if linkOfAddress[link.address] == link.number { linkOfAddress[link.address] = nil }
    }

    /// Removes the address from the index if its link is established; a dial in progress is kept.
    mutating func forget(_ address: PeerAddress) {
        if linkOfAddress[address].flatMap({ links[$0]?.peer }) != nil { linkOfAddress[address] = nil }
    }

    // MARK: One link per peer

    /// Returns the link for a new stream, possibly still in its handshake; nil if `address` must be dialed.
    func link(to address: PeerAddress, expecting peer: PeerID?) -> Link? {
        guard let number = peer.flatMap({ linkOfPeer[$0] }) ?? linkOfAddress[address], let link = links[number],
            link.isUsable || link.peer == nil
        else { return nil }
        return link
    }

    /// Returns the established link for new streams to a peer.
    func link(to peer: PeerID) -> Link? {
        guard let number = linkOfPeer[peer], let link = links[number], link.isUsable else { return nil }
        return link
    }

    /// Whether new streams to its peer use this link.
    func isChosen(_ link: Link) -> Bool { link.peer.map { linkOfPeer[$0] == link.number } ?? false }

    /// Chooses between a newly established link and the peer's existing one.
    ///
    /// - Returns: a link to an earlier boot of the peer, which the caller must close.
    mutating func choose(_ link: Link, own: PeerID) -> Link? {
        guard let peer = link.peer, links[link.number] === link else {
            preconditionFailure("link \(link.number) to \(link.address) has no peer yet, or is over")
        }
        // A process that its clone has displaced may still call this node, but gets no new streams.
        guard link.bootID >= newestBoots[peer] ?? 0 else { return nil }
        guard let number = linkOfPeer[peer], let other = links[number] else {
            linkOfPeer[peer] = link.number
            return nil
        }
        guard other.bootID <= link.bootID else { return nil }
        // If both nodes dialed at once, the other link finishes its streams and then closes.
        if other.bootID < link.bootID || other.isLeaving || link.isPreferred(own: own) {
            linkOfPeer[peer] = link.number
        }
        return other.bootID < link.bootID ? other : nil
    }

    /// Moves new streams from this link to the oldest other usable link to its peer.
    mutating func demote(_ link: Link) {
        guard let peer = link.peer, linkOfPeer[peer] == link.number else { return }
        let newest = newestBoots[peer] ?? 0
        linkOfPeer[peer] = links.values.filter { $0.peer == peer && $0.isUsable && $0.bootID >= newest }
            .map(\.number).min()
    }

    /// Records a peer's boot ID.
    ///
    /// - Returns: the links to its earlier boots, which the caller must close; none if the ID is not the newest.
    mutating func learn(bootID: UInt64, of peer: PeerID) -> [Link] {
        guard bootID > newestBoots[peer] ?? 0 else { return [] }
        if newestBoots[peer] == nil, newestBoots.count >= WireLimits.bootsMax {
            // Nodes with a new identity at each start would otherwise fill the map permanently.
            let linked = Set(links.values.compactMap(\.peer))
            newestBoots = newestBoots.filter { linked.contains($0.key) }
        }
        newestBoots[peer] = bootID
        return links.values.filter { $0.peer == peer && $0.bootID < bootID }
    }
}
