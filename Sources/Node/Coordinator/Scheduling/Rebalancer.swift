internal import ClusterModel
package import Execution
internal import Gossip
package import Cluster
internal import Scheduler
internal import Solver
package import Tasks

/// Looks for free slots elsewhere while steps wait in this node's queue: carries out what `RebalancePolicy` decides.
package struct Rebalancer: Sendable {
    let waiting: WaitingSteps
    let slots: Slots
    let dialer: any PeerDialer
    let clock: any NodeClock

    package init(executor: Executor, dialer: any PeerDialer, clock: any NodeClock) {
        (waiting, slots) = (executor.waiting, executor.slots)
        self.dialer = dialer
        self.clock = clock
    }

    /// Looks until the task is cancelled; a node without a queue asks nobody.
    package func run() async {
        var policy = RebalancePolicy(node: dialer.selfID)
        for await _ in waiting.arrivals {
            while waiting.hasMovable, (try? await clock.sleep(for: RebalancePolicy.interval)) != nil {
                let peers = dialer.livePeers.filter { $0.slots > 0 }.map(SchedulerShell.known)
                var event: RebalancePolicy.Event? = .due(waiting.movable, peers: peers)
                while let next = event { event = await perform(policy.handle(next, at: waiting.now)) }
            }
        }
    }

    /// What the round hears next; nil when it is over.
    private func perform(_ effects: [RebalancePolicy.Effect]) async -> RebalancePolicy.Event? {
        for effect in effects {
            switch effect {
            case .requeue(let number, let node): waiting.requeue(number, to: node)
            case .ask(let query):
                let others = await SchedulerShell.offers(of: query, dialer, within: RebalancePolicy.queryTimeout)
                return .offered(await ownOffer(query) + others)
            }
        }
        return nil
    }

    /// The wait that the step still has here, if the question asks for it.
    private func ownOffer(_ query: OfferQuery) async -> [Candidate] {
        guard query.includesCoordinator, let step = query.estimate else { return [] }
        let load = slots.current
        var offer = Candidate(
            peer: dialer.selfID, slots: slots.count, running: load.running, queued: load.queued, bytesToPull: 0)
        offer.waitSeconds = await waiting.expectedWait(of: step, for: slots, isWaiting: true)
        return [offer]
    }
}
