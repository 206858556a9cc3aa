internal import ClusterModel

/// The links of a node: all by number, and for each peer the one that its new streams take.
///
/// That one leads to the newest start of the peer that is known. Lives on the loop's thread.
struct LinkTable {
    private var links: [UInt64: Link] = [:]
    private var linkOfPeer: [PeerID: UInt64] = [:]
    /// Links by the address that was dialed.
    private var linkOfAddress: [PeerAddress: UInt64] = [:]
    /// The newest starts of peers that the member table knows.
    private var newestBoots: [PeerID: UInt64] = [:]

    subscript(number: UInt64) -> Link? { links[number] }

    /// All links as they are now, in no order; they may end while a caller goes through them.
    var all: [Link] { Array(links.values) }
    var count: Int { links.count }
    var isEmpty: Bool { links.isEmpty }
    /// Peers to which new streams can be opened without dialing.
    var peersCount: Int { linkOfPeer.count }
    /// The numbers of all links, ascending.
    var numbers: [UInt64] { links.keys.sorted() }
    /// Links of others who have not proved yet that they have the cluster key.
    var pendingHandshakes: [Link] { links.values.filter { $0.peer == nil && !$0.isDialer } }

    /// Adds a link whose handshake has not begun; one that this node dials is found by its address.
    mutating func add(_ link: Link) {
        precondition(links[link.number] == nil, "link \(link.number) exists: \(link.address)")
        precondition(link.peer == nil && link.failure == nil, "link \(link.number) is no new one: \(link.address)")
        links[link.number] = link
        if link.isDialer { linkOfAddress[link.address] = link.number }
    }

    /// Removes a link that is over; another to its peer, if there is one, takes new streams.
    mutating func remove(_ link: Link) {
        precondition(link.failure != nil, "link \(link.number) to \(link.address) is not over")
        links[link.number] = nil
        demote(link)
        if linkOfAddress[link.address] == link.number { linkOfAddress[link.address] = nil }
    }

    /// Stops finding an established link by the address that was dialed; a dial in progress is kept.
    mutating func forget(_ address: PeerAddress) {
        if linkOfAddress[address].flatMap({ links[$0]?.peer }) != nil { linkOfAddress[address] = nil }
    }

    // MARK: One link per peer

    /// The link for a new stream, whose handshake may not be over; nil when `address` has to be dialed.
    func link(to address: PeerAddress, expecting peer: PeerID?) -> Link? {
        guard let number = peer.flatMap({ linkOfPeer[$0] }) ?? linkOfAddress[address], let link = links[number],
            link.isUsable || link.peer == nil
        else { return nil }
        return link
    }

    /// The established link that takes new streams to a peer.
    func link(to peer: PeerID) -> Link? {
        guard let number = linkOfPeer[peer], let link = links[number], link.isUsable else { return nil }
        return link
    }

    /// Whether new streams to its peer take this link.
    func isChosen(_ link: Link) -> Bool { link.peer.map { linkOfPeer[$0] == link.number } ?? false }

    /// Chooses between a link whose handshake is over and the one that the peer has.
    ///
    /// - Returns: the link to an earlier start of the peer, which is over, whatever TCP says.
    mutating func choose(_ link: Link, own: PeerID) -> Link? {
        guard let peer = link.peer, links[link.number] === link else {
            preconditionFailure("link \(link.number) to \(link.address) has no peer yet, or is over")
        }
        // An earlier boot lives behind a copy of itself: it may ask what has become of it, and gets no work.
        guard link.bootID >= newestBoots[peer] ?? 0 else { return nil }
        guard let number = linkOfPeer[peer], let other = links[number] else {
            linkOfPeer[peer] = link.number
            return nil
        }
        guard other.bootID <= link.bootID else { return nil }
        // If both dialed at once, the other link serves the streams that it has, and leaves when they are over.
        if other.bootID < link.bootID || other.isLeaving || link.isPreferred(own: own) {
            linkOfPeer[peer] = link.number
        }
        return other.bootID < link.bootID ? other : nil
    }

    /// Lets another link to its peer take new streams, if this one did: that which has been up for longest.
    mutating func demote(_ link: Link) {
        guard let peer = link.peer, linkOfPeer[peer] == link.number else { return }
        let newest = newestBoots[peer] ?? 0
        linkOfPeer[peer] = links.values.filter { $0.peer == peer && $0.isUsable && $0.bootID >= newest }
            .map(\.number).min()
    }

    /// A peer has started as `bootID`, in whichever process.
    ///
    /// - Returns: the links to what it was before, which are over; none when a start as new is known.
    mutating func learn(bootID: UInt64, of peer: PeerID) -> [Link] {
        guard bootID > newestBoots[peer] ?? 0 else { return [] }
        if newestBoots[peer] == nil, newestBoots.count >= WireLimits.bootsMax {
            // Identities that lived for one start would fill it for good.
            let linked = Set(links.values.compactMap(\.peer))
            newestBoots = newestBoots.filter { linked.contains($0.key) }
        }
        newestBoots[peer] = bootID
        return links.values.filter { $0.peer == peer && $0.bootID < bootID }
    }
}
