package import ClusterModel
package import Interfaces
internal import OCI

/// The choice of the nodes that keep an image.
extension SavedImageTable {
    /// The number of nodes that keep an image.
    package static let copies = 2
    /// The most holders of an entry, including absent ones that could not be replaced.
    package static let holdersMax = 4

    /// Returns the nodes' affinity to an image, for `ReplicaPlacement`.
    ///
    /// Its present holders come first, then the nodes that keep most of its bytes for other images of the repository.
    package func affinity(to image: SavedImage, at now: Int64) -> [PeerID: Int64] {
        var held: [PeerID: Set<Digest>] = [:]
        for (_, other) in live(in: image.repository, at: now) {
            for holder in other.holders { held[holder, default: []].formUnion(other.blobs.lazy.map(\.digest)) }
        }
        var affinity = held.mapValues { blobs in
            image.blobs.filter { blobs.contains($0.digest) }.reduce(Int64(0)) { $0 + $1.size }
        }
        for (index, holder) in image.holders.enumerated() { affinity[holder] = .max - Int64(index) }
        return affinity
    }
}

/// One node's view of the cluster, by which it decides whether to change the holders of an image.
package struct HolderRepair: Sendable {
    package let own: PeerID
    /// The reachable nodes that support saved images, including this one.
    package let live: [PeerID]
    /// Those of them that are not draining.
    package let inService: [PeerID]
    /// The nodes that have been out of service for longer than a restart takes.
    package var lost: Set<PeerID> = []

    package init(own: PeerID, live: [PeerID], inService: [PeerID]) {
        self.own = own
        self.live = live
        self.inService = inService
    }

    /// Whether this node should choose the holders again, provided that it has the blobs.
    ///
    /// That is the task of the first live holder. If all holders are lost, any node may take over.
    package func isDue(_ holders: [PeerID]) -> Bool {
        let remaining = holders.filter { !lost.contains($0) }
        guard holders.first(where: live.contains).map({ $0 == own }) ?? remaining.isEmpty else { return false }
        let serving = holders.count(where: inService.contains)
        if serving >= SavedImageTable.copies { return holders.count > SavedImageTable.copies }
        return remaining.count < SavedImageTable.copies && inService.count > serving
    }

    /// Whether this is the one node that records an image's expiry: its first live holder, or else the lowest id.
    package func recordsExpiry(of image: SavedImage) -> Bool {
        (image.holders.first(where: live.contains) ?? live.min()) == own
    }

    /// Returns the holders after some nodes have confirmed their copies; former holders stay unless those are enough.
    package static func holders(confirmed: [PeerID], former: [PeerID]) -> [PeerID] {
        guard confirmed.count < SavedImageTable.copies else { return confirmed }
        guard !confirmed.allSatisfy(former.contains) else { return former }
        return Array((confirmed + former.filter { !confirmed.contains($0) }).prefix(SavedImageTable.holdersMax))
    }
}
