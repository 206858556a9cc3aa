package import Cluster
internal import ClusterModel
package import Execution
internal import Gossip
internal import Scheduler
internal import Solver
package import Tasks

/// Looks for free slots on other nodes while steps wait in this node's queue; the shell of `RebalancePolicy`.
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

    /// Runs until the task is cancelled.
    ///
    /// It sends no queries while the queue is empty.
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

    /// Performs the effects and returns the next event of the round; nil when the round is over.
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

    /// This node's offer with the step's remaining wait, if the query includes this node.
    private func ownOffer(_ query: OfferQuery) async -> [Candidate] {
        guard query.includesCoordinator, let step = query.estimate else { return [] }
        let load = slots.current
        var offer = Candidate(
            peer: dialer.selfID, slots: slots.count, running: load.running, queued: load.queued, bytesToPull: 0)
        offer.waitSeconds = await waiting.expectedWait(of: step, for: slots, isWaiting: true)
        return [offer]
    }
}
