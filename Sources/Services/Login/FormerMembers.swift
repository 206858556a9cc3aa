internal import ClusterModel

/// The members that can accept a revocation while this node is down: all that it has seen, unless they left in order.
///
/// A dead member counts, because it may only have been cut off.
struct FormerMembers: Sendable, Hashable, Codable {
    struct Entry: Sendable, Hashable, Codable {
        let id: PeerID
        let name: String
    }

    /// One member that answers is enough, so the oldest can be forgotten.
    static let countMax: Int = 256

    /// Identifies the format of the file.
    private var version: Int = 1
    /// The one that appeared last comes last.
    private(set) var entries: [Entry] = []

    init(_ members: [Entry] = []) { for member in members { add(member) } }

    /// A member whose root directory was emptied returns with its name, its revocations and a new ID.
    func contains(_ member: Entry) -> Bool { entries.contains { $0.id == member.id || $0.name == member.name } }

    /// Whether a restarted node may rely on the revocations of a peer.
    ///
    /// A new node does not count: it may have started on this node's side of a partition, and know nothing.
    func vouches(_ peer: Entry) -> Bool { entries.isEmpty || contains(peer) }

    mutating func add(_ member: Entry) {
        guard !entries.contains(member) else { return }
        entries.removeAll { $0.id == member.id || $0.name == member.name }
        entries = entries.suffix(Self.countMax - 1) + [member]
    }

    mutating func remove(_ id: PeerID) { entries.removeAll { $0.id == id } }
}
