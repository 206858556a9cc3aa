internal import CacheMap
internal import ClusterModel
internal import Gossip

/// Checks invariant 9: after quiescence, every replica of a live owner's digest equals that digest.
///
/// No key announced more than 3 periods ago is missing, no key removed that long ago is still seen, and false hits stay
/// within their rate. Right after 3 periods, few replicas still show removed keys, and none ever shows the digest of an
/// earlier boot. The checker uses the simulation's own record of held and removed keys, not the protocol's.
package struct CacheMapChecker: Sendable {
    /// The periods after which an update must have reached all nodes.
    private static let periods = 3
    /// The share of replicas that may still show removed keys after that, without packet loss.
    ///
    /// A push misses a node with probability e^-6, and map roots may take longer to repair it: 2 of 504 replicas were
    /// late in the worst of four seeds with 64 nodes.
    private static let lateShareMax = 0.01
    /// The same share under packet loss: 42 of 504 in the worst of six seeds with 64 nodes at 30 % loss.
    private static let lateShareUnderLossMax = 0.12
    /// The loss rate up to which that share applies; above it, removals are only checked at quiescence.
    private static let boundedLossMax = 0.3
    /// The number of removed keys that may collide with held ones beyond the expected rate, since the counts are small.
    private static let sharedPlacesSlack = 3.0
    /// The number of absent keys that are looked up in each replica.
    package var questions = 200

    package init() {}

    /// The measured and the expected number of false hits.
    package struct FalseHits: Sendable {
        package var asked = 0
        package var hits = 0
        package var promised = 0.0
        package var rate: Double { asked == 0 ? 0 : Double(hits) / Double(asked) }
        package var promisedRate: Double { asked == 0 ? 0 : promised / Double(asked) }
        /// The expected count plus 20 % and three standard deviations.
        var mostHits: Double { 1.2 * promised + 3 * promised.squareRoot() }
        var isWithin: Bool { Double(hits) <= mostHits }
    }

    /// Lookups of removed keys that still hit, and the replicas in which they do.
    ///
    /// A key that collides with another one in the owner's own pages is not the replica's error.
    package struct RemovedKeys: Sendable {
        /// The number of lookups, one per removed key and reader.
        package var asked = 0
        package var hits = 0
        /// The number of pairs of a reader and an owner that removed keys.
        package var replicas = 0
        /// The number of those pairs with a hit.
        package var late = 0
        package var rate: Double { asked == 0 ? 0 : Double(hits) / Double(asked) }
    }

    package func violations(_ simulation: CacheMapSimulation) -> [String] {
        var found: [String] = []
        let settled = simulation.cluster.configuration.period * Self.periods
        for (reader, owner) in pairs(simulation) {
            let own = simulation.exchanges[owner].own
            let seen = simulation.exchanges[reader].digests.position(of: ClusterSimulation.id(of: owner))
            if seen != own.position, !(own.sequence == 0 && own.root == 0) {
                found.append("n\(reader) has n\(owner) at \(seen.map { "\($0)" } ?? "nothing"), not \(own.position)")
            }
            guard !own.isPartial else { continue }
            let missing = simulation.held[owner].count { key, since in
                simulation.now - since > settled
                    && !simulation.mayHold(reader, owner, CacheMapSimulation.key(key))
            }
            if missing > 0 { found.append("n\(reader) does not see \(missing) keys of n\(owner)") }
        }
        let removed = removedStillSeen(simulation)
        if removed.late > 0 {
            let (late, replicas) = (removed.late, removed.replicas)
            found.append("\(removed.hits) removed keys are still seen, at \(late) of \(replicas) replicas")
        }
        let published = removedStillPublished(simulation)
        if Double(published.hits) > published.mostHits + Self.sharedPlacesSlack {
            found.append("owners still publish \(published.hits) removed keys, \(published.promised) expected")
        }
        let falseHits = falseHits(simulation)
        if !falseHits.isWithin { found.append("\(falseHits.hits) false hits, \(falseHits.promised) expected") }
        return found
    }

    /// Checks the removed keys that were still seen right after 3 periods; `loss` is the datagram loss rate.
    package func violations(of removed: RemovedKeys, loss: Double) -> [String] {
        guard loss <= Self.boundedLossMax else { return [] }
        let expected = Double(removed.replicas) * (loss > 0 ? Self.lateShareUnderLossMax : Self.lateShareMax)
        let most = Int(expected + 3 * expected.squareRoot())
        guard removed.late > most else { return [] }
        return [
            "\(removed.late) of \(removed.replicas) replicas show removed keys after \(Self.periods) periods, "
                + "at most \(most) may"
        ]
    }

    /// Looks up the keys that were removed more than 3 periods ago in all replicas.
    package func removedStillSeen(_ simulation: CacheMapSimulation) -> RemovedKeys {
        var count = RemovedKeys()
        for owner in simulation.cluster.running {
            let keys = settledRemovals(simulation, owner)
            guard !keys.isEmpty else { continue }
            let published = simulation.fetched(from: owner)
            let id = ClusterSimulation.id(of: owner)
            let gone = keys.filter { !published.mayHold(id, $0) }
            for reader in simulation.cluster.running where reader != owner {
                let hits = gone.count { simulation.mayHold(reader, owner, $0) }
                count.asked += keys.count
                count.hits += hits
                count.replicas += 1
                if hits > 0 { count.late += 1 }
            }
        }
        return count
    }

    /// Looks up the same keys in the owners' own pages, where only collisions with other keys hit.
    private func removedStillPublished(_ simulation: CacheMapSimulation) -> FalseHits {
        var count = FalseHits()
        for owner in simulation.cluster.running {
            let keys = settledRemovals(simulation, owner)
            guard !keys.isEmpty else { continue }
            let published = simulation.fetched(from: owner)
            let id = ClusterSimulation.id(of: owner)
            count.asked += keys.count
            count.hits += keys.count { published.mayHold(id, $0) }
            count.promised += Double(keys.count) * simulation.exchanges[owner].own.rate.rate
        }
        return count
    }

    private func settledRemovals(_ simulation: CacheMapSimulation, _ owner: Int) -> [CacheKey] {
        let settled = simulation.cluster.configuration.period * Self.periods
        return simulation.removed[owner].compactMap { key, since in
            simulation.now - since > settled ? CacheMapSimulation.key(key) : nil
        }
    }

    /// Returns the readers that know of the current boot of `owner` but still use the digest of an earlier one.
    package func readersOfDeadBoot(_ simulation: CacheMapSimulation, of owner: Int) -> [Int] {
        let id = ClusterSimulation.id(of: owner)
        let bootID = simulation.cluster.nodes[owner].boots
        return simulation.cluster.running.filter { reader in
            guard reader != owner,
                simulation.cluster.nodes[reader].membership.member(id)?.bootID == bootID,
                let position = simulation.exchanges[reader].digests.position(of: id)
            else { return false }
            return position.epoch < simulation.bootEpochs[owner]
        }
    }

    /// Looks up keys that no node ever held.
    package func falseHits(_ simulation: CacheMapSimulation) -> FalseHits {
        var count = FalseHits()
        var next = 1 << 40
        for (reader, owner) in pairs(simulation) {
            let rate = rate(simulation, reader, owner)
            for _ in 0..<questions {
                next += 1
                ask(CacheMapSimulation.key(next), rate, simulation, reader, owner, &count)
            }
        }
        return count
    }

    private func ask(
        _ key: CacheKey, _ rate: Double, _ simulation: CacheMapSimulation, _ reader: Int, _ owner: Int,
        _ count: inout FalseHits
    ) {
        count.asked += 1
        count.promised += rate
        if simulation.mayHold(reader, owner, key) { count.hits += 1 }
    }

    private func rate(_ simulation: CacheMapSimulation, _ reader: Int, _ owner: Int) -> Double {
        simulation.exchanges[reader].digests.promise(of: ClusterSimulation.id(of: owner))?.rate.rate ?? 0
    }

    private func pairs(_ simulation: CacheMapSimulation) -> [(Int, Int)] {
        let running = simulation.cluster.running
        return running.flatMap { reader in running.compactMap { $0 == reader ? nil : (reader, $0) } }
    }
}
