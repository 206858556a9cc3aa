package import ClusterModel
internal import OCI

/// Decides which node keeps the run time of a step, so that each home can know what any other one has seen.
///
/// All nodes weigh the members for a coarse name alike. A home tells the keeper of each step that has run, and asks it once
/// for a name that is new to it. Nothing waits for a keeper, and one that is lost costs only its estimates.
package struct EstimateOwners: Sendable {
    /// Names that are asked for at once: a graph with more new steps fills all slots in any order.
    package static let namesMax = 256
    /// Keepers that are asked at once.
    private static let keepersMax = 32

    private var asked: Set<String> = []

    package init() {}

    /// The keeper of a coarse name among all live members.
    package static func keeper(of name: String, among members: [PeerID]) -> PeerID? {
        let digest = Digest.of(name.utf8)
        return members.lazy.map { (RendezvousHash.weight(of: $0, for: digest), $0) }.max { $0 < $1 }?.1
    }

    /// The other nodes to ask for these coarse names, as far as they were not asked for before.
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
