package import ClusterModel
package import OCI

extension RendezvousHash {
    /// Returns the members by descending weight for `key`, the owner first.
    package static func ranked(_ members: [PeerID], for key: Digest) -> [PeerID] {
        members.map { (weight: weight(of: $0, for: key), id: $0) }
            .sorted { ($0.weight, $0.id) > ($1.weight, $1.id) }.map(\.id)
    }
}
