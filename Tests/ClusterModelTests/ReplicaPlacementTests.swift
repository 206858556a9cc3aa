import ClusterModel
import OCI
import Testing

@Suite struct ReplicaPlacementTests {
    private let nodes = (1...12).map { PeerID(rawValue: $0) }
    private let key = Digest.of([1])

    /// Deals the nodes out to `count` zones, of which the first has no label.
    private func zones(_ count: Int) -> [PeerID: String] {
        var zones: [PeerID: String] = [:]
        for (index, node) in nodes.enumerated() where index % count > 0 { zones[node] = "z\(index % count)" }
        return zones
    }

    @Test func `without zones, the other nodes come in rendezvous order`() {
        let targets = ReplicaPlacement(among: nodes).targets(for: key, apartFrom: [nodes[0]])
        #expect(targets == RendezvousHash.ranked(Array(nodes.dropFirst()), for: key))
    }

    @Test func `zones without a holder come first, and the others get their own attempts`() {
        let zones = zones(3)
        let targets = ReplicaPlacement(among: nodes, zones: zones)
            .targets(for: key, apartFrom: [nodes[0], nodes[1]], limit: 3)
        #expect(targets.map { zones[$0] == "z2" } == [true, true, true, false, false, false])
    }

    @Test(arguments: 2..<12) func `affinity outranks the hash, but not the zone`(preferred: Int) {
        let targets = ReplicaPlacement(among: nodes, zones: zones(2))
            .targets(for: key, apartFrom: [nodes[0]]) { $0 == nodes[preferred] ? 1 : 0 }
        #expect(targets.firstIndex(of: nodes[preferred]) == (preferred.isMultiple(of: 2) ? 6 : 0))
    }

    @Test(arguments: [1, 2, 3, 12])
    func `a search finds the replica of any holder, which may have died, after any node has joined`(count: Int) throws {
        let zones = zones(count)
        for number in UInt8(0)..<4 {
            let key = Digest.of([number])
            for (holder, joined) in nodes.flatMap({ holder in nodes.map { (holder, $0) } }) where holder != joined {
                let before = ReplicaPlacement(among: nodes.filter { $0 != joined }, zones: zones)
                let target = try #require(before.targets(for: key, apartFrom: [holder]).first)
                for members in [nodes, nodes.filter { $0 != holder }] {
                    let asked = ReplicaPlacement(among: members, zones: zones).likelyHolders(of: key)
                    #expect(asked.contains(target))
                    #expect(asked.count <= (count == 1 ? 3 : 6))
                }
            }
        }
    }
}
