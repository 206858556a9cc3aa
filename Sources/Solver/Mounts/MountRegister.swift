package import ClusterModel
package import OCI

/// The versions of cache mounts that other nodes have told this one of.
///
/// A step asks the same few nodes for a mount wherever it runs. They answer for themselves, and for the nodes outside their
/// circle, which tell them. So a step costs as many questions in a cluster of any size.
package struct MountRegister: Sendable {
    /// Nodes that are asked: all of a small cluster.
    package static let askedMax = 8
    /// Holders that are remembered for a mount.
    package static let holdersMax = 4
    /// Mounts that are remembered; the one that was told of longest ago goes first.
    static let mountsMax = 4_096

    private var mounts: [Digest: (offers: [MountOffer], turn: UInt64)] = [:]
    private var turns: UInt64 = 0

    /// Knows of no version.
    package init() {}

    /// The nodes that are asked for a mount, this one maybe among them.
    package static func asked(for mount: Digest, among members: [PeerID]) -> [PeerID] {
        Array(RendezvousHash.ranked(members, for: mount).prefix(askedMax))
    }

    /// The offers that count of those that the nodes gave: a node that was `asked` speaks for itself, or not at all.
    package static func trusted(
        _ answers: [(from: PeerID, offers: [MountOffer])], asked: Set<PeerID>, live: Set<PeerID>
    ) -> [MountOffer] {
        answers.flatMap { node, offers in
            offers.filter { $0.holder == node || (!asked.contains($0.holder) && live.contains($0.holder)) }
        }
    }

    /// The newest of some offers, `holdersMax` at most.
    package static func newest(of offers: [MountOffer]) -> [MountOffer] {
        Array(offers.sorted(by: MountOffer.isBefore).prefix(holdersMax))
    }

    /// The newest versions that were told of.
    package func offers(of mount: Digest) -> [MountOffer] { mounts[mount]?.offers ?? [] }

    /// Notes the version that a node has now; nil means that it has none.
    package mutating func note(_ version: MountVersion?, of mount: Digest, at holder: PeerID) {
        turns += 1
        let others = offers(of: mount).filter { $0.holder != holder }
        mounts[mount] = (Self.newest(of: others + (version.map { [MountOffer($0, at: holder)] } ?? [])), turns)
        guard mounts.count > Self.mountsMax, let oldest = mounts.min(by: { $0.value.turn < $1.value.turn }) else {
            return
        }
        mounts[oldest.key] = nil
    }
}

extension RendezvousHash {
    /// The members by their weight for `key`, the owner first.
    static func ranked(_ members: [PeerID], for key: Digest) -> [PeerID] {
        members.map { (weight: weight(of: $0, for: key), id: $0) }
            .sorted { ($0.weight, $0.id) > ($1.weight, $1.id) }.map(\.id)
    }
}
