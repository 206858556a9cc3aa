package import ClusterModel
internal import OCI

/// Assigns each step's profile to an owner node, through which all coordinators share their measurements.
///
/// A coordinator reports each run to the owner, and asks it about the steps that it does not know. Losing an owner
/// loses only its copies.
package enum EstimateOwners {
    /// The maximum number of steps in one round of queries.
    package static let namesMax = 256
    /// Names are divided into this many parts, so that the calls of a build do not grow with the cluster.
    package static let shardCount: UInt64 = 8

    /// Returns the owner of a step and of all similar ones, by rendezvous hashing among all live members.
    package static func owner(of name: StepName, among members: [PeerID]) -> PeerID? {
        RendezvousHash.owner(of: Digest.of("estimates \(shard(of: name))".utf8), among: members)
    }

    /// Groups names by the peer that owns them.
    package static func queries(
        for names: [StepName], coordinator: PeerID, peers: [PeerID]
    ) -> [(owner: PeerID, names: [StepName])] {
        let members = peers + [coordinator]
        var queries: [PeerID: [StepName]] = [:]
        for (_, part) in Dictionary(grouping: names.prefix(namesMax), by: shard).sorted(by: { $0.key < $1.key }) {
            guard let owner = owner(of: part[0], among: members), owner != coordinator else { continue }
            queries[owner, default: []] += part
        }
        return queries.sorted { $0.key < $1.key }.map { ($0.key, $0.value) }
    }

    private static func shard(of name: StepName) -> UInt64 { SplitMix64.mix(name.similar) % shardCount }
}
