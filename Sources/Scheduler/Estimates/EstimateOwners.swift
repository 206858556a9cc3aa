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
    private static let keepersMax = 32

    private var asked: Set<String> = []

    package init() {}

    /// Returns the owner of a normalized name among all live members.
    package static func keeper(of name: String, among members: [PeerID]) -> PeerID? {
        let digest = Digest.of(name.utf8)
        return members.lazy.map { (RendezvousHash.weight(of: $0, for: digest), $0) }.max { $0 < $1 }?.1
    }

    /// Groups the normalized names that have not been queried before by the peer that owns them.
    package mutating func questions(
        for names: [String], coordinator: PeerID, peers: [PeerID]
    ) -> [(keeper: PeerID, names: [String])] {
        guard !peers.isEmpty else { return [] }
        if asked.count >= RunTimeEstimates.namesMax { asked = [] }
        let members = peers + [coordinator]
        var questions: [PeerID: [String]] = [:]
        for name in names.filter({ !asked.contains($0) }).prefix(Self.namesMax) {
            guard let keeper = Self.keeper(of: name, among: members), keeper != coordinator,
                questions[keeper] != nil || questions.count < Self.keepersMax, asked.insert(name).inserted
            else { continue }
            questions[keeper, default: []].append(name)
        }
        return questions.sorted { $0.key < $1.key }.map { ($0.key, $0.value) }
    }
}
