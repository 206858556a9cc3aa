internal import ClusterModel
internal import Gossip

/// All members that are up, and those that went down most recently.
///
/// The latter are kept for their names in reports. They are bounded because nodes may have a new identity at each
/// start.
struct KnownMembers: Sendable {
    /// The maximum number of remembered members that are down.
    static let downMax = 4_096

    private(set) var members: [PeerID: Member] = [:]
    /// The peers that are up, and those of them that `stalls` allows.
    ///
    /// They are read for every lookup and placement, so each change updates them in place.
    private(set) var up = SortedMembers()
    private(set) var live = SortedMembers()
    var stalls = StalledPeers() {
        didSet {
            live = SortedMembers()
            for member in up.members { live.update(member, isListed: stalls.allows(member)) }
        }
    }
    private let selfID: PeerID
    /// The order in which the members went down.
    private var downTurns: [PeerID: UInt64] = [:]
    private var turns: UInt64 = 0

    init(selfID: PeerID) { self.selfID = selfID }

    /// Stores a member's current state, and evicts the one that has been down the longest if there are too many.
    mutating func update(_ member: Member) {
        members[member.id] = member
        let isUpPeer = member.isUp && member.id != selfID
        up.update(member, isListed: isUpPeer)
        live.update(member, isListed: isUpPeer && stalls.allows(member))
        guard !member.isUp else {
            downTurns[member.id] = nil
            return
        }
        guard downTurns[member.id] == nil else { return }
        turns += 1
        downTurns[member.id] = turns
        guard downTurns.count > Self.downMax else { return }
        guard let oldest = downTurns.min(by: { $0.value < $1.value })?.key else { return }
        downTurns[oldest] = nil
        members[oldest] = nil
    }
}

/// Members in the order of their IDs.
struct SortedMembers: Sendable {
    private(set) var members: [Member] = []
    private(set) var ids: [PeerID] = []

    subscript(id: PeerID) -> Member? {
        let (index, isFound) = position(of: id)
        return isFound ? members[index] : nil
    }

    /// Inserts, replaces or removes a member.
    mutating func update(_ member: Member, isListed: Bool) {
        let (index, isFound) = position(of: member.id)
        switch (isFound, isListed) {
        case (true, true): members[index] = member
        case (true, false):
            members.remove(at: index)
            ids.remove(at: index)
        case (false, true):
            members.insert(member, at: index)
            ids.insert(member.id, at: index)
        case (false, false): break
        }
    }

    private func position(of id: PeerID) -> (index: Int, isFound: Bool) {
        let index: Int = ids.partitioningIndex { $0 >= id }
        return (index, index < ids.count && ids[index] == id)
    }
}
