internal import ClusterKeys
internal import ClusterModel
package import Gossip

/// Runs a cluster through a fault script and a quiet phase, checking the invariants throughout.
package struct ScriptRun: Sendable {
    package var nodes = 8
    package var seed: UInt64 = 1
    package var configuration = GossipConfiguration()

    package init() {}

    package struct Outcome: Sendable {
        package var violations: [String] = []
        package var trace: UInt64 = 0
        /// The number of members that were declared dead while the observer could reach them.
        package var falseDeaths = 0
        package var deaths: UInt64 = 0
    }

    /// The periods without faults after the script: more than the longest bound (30) plus a stalled suspect's 30.
    private static let quietPeriods = 70

    /// Longer than a script can keep a node away after a rotation, because a node that misses the grace period cannot
    /// rejoin.
    private static let gracePeriods = 120
    /// The periods for one sweep of expired keys, plus the effect of clock drift on the grace period.
    private static let expiryPeriods = 15

    package func run(_ script: FaultScript) throws(GossipConfigurationError) -> Outcome {
        var cluster = ClusterSimulation(seed: seed, configuration: configuration)
        if script.rotates {
            let grace = configuration.period * Self.gracePeriods
            cluster.keySettings = .init(graceSeconds: UInt64(max(1, grace.inSeconds)))
        }
        cluster.nonces = NonceChecker()
        cluster.replays = ReplayChecker()
        for index in 0..<nodes {
            _ = try cluster.start(seeds: index == 0 ? [] : [0])
            cluster.run(for: .milliseconds(20))
        }
        var player = ScriptPlayer(script, cluster: cluster)
        player.run(for: configuration.period * 5)
        try player.play()
        player.run(for: configuration.period * Self.quietPeriods)
        player.checkFinalState()
        if script.rotates {
            player.run(for: configuration.period * (Self.gracePeriods + Self.expiryPeriods))
            player.checkKeysLate()
        }
        return Outcome(
            violations: player.violations + player.cluster.violations, trace: player.cluster.traceHash,
            falseDeaths: player.cluster.falseDeaths.count,
            deaths: player.cluster.nodes.reduce(0) { $0 + $1.membership.counters.deaths })
    }
}
