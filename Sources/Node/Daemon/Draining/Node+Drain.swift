internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import GarbageCollection
package import Interfaces
internal import Logging
internal import Synchronization

/// How a node goes out of service, and how its results outlive it.
extension Node {
    /// Between two looks at whether results lack copies: the time for which a new result has only one.
    private static let copiesPeriod = Duration.seconds(5)
    /// Looks after which a pass comes though this node has made nothing and the members are the same: ten minutes.
    private static let looksPerPass = 120

    /// Says which clients the node's client API lets begin builds.
    package var door: AdmissionGate { server.drains.own.door }

    package func setDraining(node name: String, _ draining: Bool) async throws {
        try await server.drains.ask(name, .cordon(draining)) { _ in }
    }

    package func drain(
        node name: String?, within limit: Duration?, tell: @escaping @Sendable (DrainProgress) async throws -> Void
    ) async throws {
        try await server.drains.ask(name, .drain(within: limit), tell: tell)
    }

    /// Drains the node for good, within its own limit, and logs how that goes; ends at once when the task is cancelled.
    package func drainBeforeStop() async {
        guard settings.cluster.drainTimeout > .zero else { return }
        let last = Mutex("")
        try? await server.drains.own.run(within: nil, beforeStop: true) { [logger] news in
            guard last.withLock({ exchange(&$0, with: news.text) }) != news.text else { return }
            let hint = news.state == .underWay ? "; a second signal stops it at once" : ""
            logger.notice("\(news.text)\(hint)")
        }
    }

    /// Gives other nodes the copies that `--min-copies` asks for.
    var minimumCopies: Replicator {
        Replicator(
            copies: settings.disk.copiesMin - 1, costMin: settings.disk.copiedCostMin, stores: stores,
            records: executing.records, digests: peers.digests, dialer: peers.cluster)
    }

    /// Keeps `--min-copies` until the task is cancelled; returns at once if one copy is enough.
    func keepCopies() async {
        guard settings.disk.copiesMin > 1 else { return }
        let giver = minimumCopies
        var last: (made: UInt64, takers: [PeerID])?
        var (looks, hasWarned) = (0, false)
        while (try? await Task.sleep(for: Self.copiesPeriod)) != nil {
            let now = (made: executing.counters.current.verticesExecuted, takers: giver.takers)
            looks = last.map { $0 == now } == true ? looks + 1 : 0
            last = now
            // Twice after a change: a result is counted a moment before its record is there.
            guard looks == 1 || looks.isMultiple(of: Self.looksPerPass) else { continue }
            await giver.pass()
            let tally = await giver.tally
            if tally.left > 0, !hasWarned, let obstacle = tally.obstacle {
                logger.warning(
                    "--min-copies is \(settings.disk.copiesMin), and \(tally.left) results have fewer: \(obstacle)")
            }
            hasWarned = tally.left > 0
        }
    }
}
