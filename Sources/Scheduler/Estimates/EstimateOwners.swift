package import ClusterModel
internal import OCI

/// Assigns each step's run time estimate to an owner node, through which all coordinators share their measurements.
///
/// The owner of a normalized step name is found by rendezvous hashing. A coordinator reports each run to the owner, and
/// queries it once for each unknown name. Nothing waits for an owner, and losing one only loses its estimates.
package struct EstimateOwners: Sendable {
    /// The maximum number of names in one round of queries.
    ///
    /// A graph with more new steps fills all slots in any order.
    package static let namesMax = 256
    /// The maximum number of owners in one round of queries.
    private static let ownersMax = 32

    private var queried: Set<String> = []

    package init() {}

    /// Returns the owner of a normalized name among all live members.
    package static func owner(of name: String, among members: [PeerID]) -> PeerID? {
        let digest = Digest.of(name.utf8)
        return members.lazy.map { (RendezvousHash.weight(of: $0, for: digest), $0) }.max { $0 < $1 }?.1
    }

    /// Groups the normalized names that have not been queried before by the peer that owns them.
    package mutating func queries(
        for names: [String], coordinator: PeerID, peers: [PeerID]
    ) -> [(owner: PeerID, names: [String])] {
        guard !peers.isEmpty else { return [] }
        if queried.count >= RunTimeEstimates.namesMax { queried = [] }
        let members = peers + [coordinator]
        var queries: [PeerID: [String]] = [:]
        for name in names.filter({ !queried.contains($0) }).prefix(Self.namesMax) {
            guard let owner = Self.owner(of: name, among: members), owner != coordinator,
                queries[owner] != nil || queries.count < Self.ownersMax, queried.insert(name).inserted
            else { continue }
            queries[owner, default: []].append(name)
        }
        return queries.sorted { $0.key < $1.key }.map { ($0.key, $0.value) }
    }
}
