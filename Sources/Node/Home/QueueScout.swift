internal import ClusterModel
internal import Executing
internal import Peers
internal import Solver

/// Looks for free slots elsewhere while steps wait in this node's queue: carries out what `QueueRelief` decides.
package struct QueueScout: Sendable {
    let waiting: WaitingSteps
    let dialer: any PeerDialer

    /// Looks until the task is cancelled; a node without a queue asks nobody.
    package func run() async {
        var relief = QueueRelief(node: dialer.selfID)
        for await _ in waiting.arrivals {
            while waiting.hasMovable, (try? await Task.sleep(for: QueueRelief.period)) != nil {
                var event: QueueRelief.Event? = .due(waiting.movable, peers: dialer.livePeers.map(Placer.known))
                while let next = event { event = await carryOut(relief.handle(next, at: waiting.now)) }
            }
        }
    }

    /// What the round hears next; nil when it is over.
    private func carryOut(_ effects: [QueueRelief.Effect]) async -> QueueRelief.Event? {
        for effect in effects {
            switch effect {
            case .giveBack(let number, let node): waiting.giveBack(number, to: node)
            case .ask(let question):
                return .offered(await Placer.offers(of: question, dialer, within: QueueRelief.answerLimit))
            }
        }
        return nil
    }
}
