package import ClusterModel
internal import OCI
package import Solver

/// Finds free slots on other nodes for the steps that wait in one node's queue.
///
/// The node with the queue looks, as only it knows that a step has not begun. It gives the step back to its home with the
/// name of a free node, and the home places it anew (`StepMoves`). A step moves once it has waited as long as its inputs
/// take to that node: the cluster never spends more time on moves than steps have lost in queues. While no
/// slot is free, steps move to nodes where they would start much sooner (`QueueBalancer`).
package struct RebalancePolicy: Sendable {
    /// The pause between two rounds of questions, and the shortest wait that is worth a move.
    package static let period = Duration.milliseconds(200)
    /// How long a round waits for answers: a node that hangs must not keep free slots idle.
    package static let answerLimit = Duration.milliseconds(300)
    /// A strained node gets only steps that have waited so many seconds.
    package static let strainedSeconds = 5.0
    /// Questions that each node hears in a period when all queues together ask enough: it is all but never missed.
    private static let questionsHeard = 4
    /// Nodes that one round asks for their load, and offers that it asks for afterwards.
    private static let askedMax = 256

    /// A step that waits for a slot and may run elsewhere.
    package struct Step: Hashable, Sendable {
        package var number: Int
        /// When it joined the queue.
        package var since: MonotonicInstant
        /// The requirements for a node that takes it over.
        package var constraints: PlacementConstraints
        /// The layers that it needs, each once.
        package var layers: [LayerDescriptor]
        /// Nil when its home has not said.
        package var outlook: DurationEstimate?
        /// From then on it has waited so long that any free node is worth a move.
        package let goesAnywhereFrom: MonotonicInstant

        package init(
            number: Int, since: MonotonicInstant, constraints: PlacementConstraints = PlacementConstraints(),
            inputs: [Assignment.Input], shunned: [PeerID] = [], outlook: DurationEstimate? = nil
        ) {
            self.number = number
            self.since = since
            self.constraints = constraints
            self.constraints.excludedNodes += shunned
            var seen: Set<Digest> = []
            layers = inputs.flatMap(\.chain.layers).filter { seen.insert($0.id).inserted }
            self.outlook = outlook
            let pullSeconds = DurationEstimate.clamped(Double(layers.totalBytes) / Placement.assumedLinkRate)
            goesAnywhereFrom = MonotonicInstant(nanoseconds: since.nanoseconds &+ Int64(pullSeconds * 1e9))
        }

        /// Whether it has waited so long that any free node is worth a move.
        package func goesAnywhere(at now: MonotonicInstant) -> Bool { now >= goesAnywhereFrom }
    }

    package enum Event: Sendable {
        /// A round begins: these steps wait, the oldest first, and these other nodes answer.
        case due([Step], peers: [NodeInfo])
        /// The offers that came in time.
        case offered([Candidate])
    }

    package enum Effect: Hashable, Sendable {
        /// Always the last effect; a round is over when there is none.
        case ask(PlacementQuestion)
        /// Give the step of that number back to its home, unless it has begun.
        case giveBack(Int, to: PeerID)
    }

    /// Where in the list of peers the next round goes on; each node begins elsewhere.
    private var cursor: Int
    /// Nodes that the next round asks.
    private var breadth = 2 * Self.questionsHeard
    private var steps: ArraySlice<Step> = []
    /// The step that offers are awaited for, and from which nodes; nil while the round asks for loads.
    private var offered: (step: Step, asked: Set<PeerID>)?
    /// The nodes that were asked for their load, then those of them that have a free slot left.
    private var nodes: [NodeInfo] = []
    /// The free slots of those, less the steps that were given back for them: their next offer may come before a step does.
    private var room: [PeerID: Int] = [:]
    private var offersLeft = 0

    private var comparison: QueueBalancer
    /// The step for which the round asks how long it would wait elsewhere, and at which nodes.
    private var compared: (step: Step, asked: [NodeInfo])?

    package init(node: PeerID) {
        comparison = QueueBalancer(node: node)
        cursor = Int(SplitMix64.mix(node.rawValue) >> 40)
    }

    /// Takes what happened and returns what to do.
    package mutating func handle(_ event: Event, at now: MonotonicInstant) -> [Effect] {
        let effects = advance(event, at: now)
        // The caller's next change of its queue would have to copy all steps.
        if effects.isEmpty || compared != nil { steps = [] }
        return effects
    }

    private mutating func advance(_ event: Event, at now: MonotonicInstant) -> [Effect] {
        switch event {
        case .due(let waiting, let peers): return begin(waiting, peers, at: now)
        case .offered(let offers):
            if let (step, asked) = compared {
                return comparison.taker(of: step, among: asked, offers).map { [.giveBack(step.number, to: $0)] } ?? []
            }
            guard let (step, asked) = offered else {
                noteLoads(offers)
                guard !room.isEmpty else { return compareWaits(at: now) }
                steps = steps.sorted { $0.outlook?.urgency ?? 0 > $1.outlook?.urgency ?? 0 }[...]
                return askForNextStep(at: now)
            }
            return move(step, offers, of: asked, at: now) + askForNextStep(at: now)
        }
    }

    private mutating func begin(_ waiting: [Step], _ peers: [NodeInfo], at now: MonotonicInstant) -> [Effect] {
        let latest = now.nanoseconds - Self.period.nanoseconds
        steps = waiting.prefix(waiting.lastIndex { $0.since.nanoseconds <= latest }.map { $0 + 1 } ?? 0)
        (offered, compared, offersLeft) = (nil, nil, Self.askedMax)
        nodes.removeAll(keepingCapacity: true)
        guard !steps.isEmpty else { return [] }
        comparison.refresh(from: peers, at: now)
        for _ in peers.indices {
            guard nodes.count < breadth else { break }
            cursor = (cursor + 1) % peers.count
            if !peers[cursor].isSuspect, peers[cursor].standing <= .strained { nodes.append(peers[cursor]) }
        }
        return nodes.isEmpty ? [] : [question(nodes, [])]
    }

    /// Nodes with a queue ask too: the fewer there are, the more nodes each of them asks, until it finds room.
    private mutating func noteLoads(_ offers: [Candidate]) {
        let asked = nodes.count
        room = [:]
        for offer in offers where offer.freeSlots > 0 { room[offer.peer] = offer.freeSlots }
        if !room.isEmpty { nodes.removeAll { room[$0.peer] == nil } }
        let oldest = steps.first?.constraints ?? PlacementConstraints()
        let fit = room.isEmpty ? 0 : nodes.count { $0.standing == .well && oldest.isSatisfied(by: $0) }
        let enough = offers.count(where: \.seeksSlots) + fit / max(1, steps.count)
        // None at all counts as a quarter of one: two such rounds lead to the widest.
        breadth = min(Self.askedMax, 4 * Self.questionsHeard * (asked + 1) / (4 * enough + 1) + 1)
    }

    private mutating func askForNextStep(at now: MonotonicInstant) -> [Effect] {
        while !nodes.isEmpty, offersLeft > 0, let step = steps.popFirst() {
            let standing: NodeCondition = (now - step.since).inSeconds < Self.strainedSeconds ? .well : .strained
            let fit = nodes.filter { $0.standing <= standing && step.constraints.isSatisfied(by: $0) }
            guard !fit.isEmpty else { continue }
            offered = (step, Set(fit.map(\.peer)))
            offersLeft -= fit.count
            return [question(fit, step.layers)]
        }
        return []
    }

    /// The free node that lacks least gets the step, if the step has waited as long as that takes.
    private mutating func move(
        _ step: Step, _ offers: [Candidate], of asked: Set<PeerID>, at now: MonotonicInstant
    ) -> [Effect] {
        let best = offers.filter { $0.freeSlots > 0 }.min { $0.pullSeconds < $1.pullSeconds }
        let taker = best.flatMap { $0.pullSeconds <= (now - step.since).inSeconds ? $0.peer : nil }
        if let taker { room[taker, default: 0] -= 1 }
        // One that is silent is not waited for again.
        let free = Set(offers.filter { $0.freeSlots > 0 }.map(\.peer))
        nodes.removeAll { asked.contains($0.peer) && !free.contains($0.peer) || room[$0.peer] == 0 }
        return taker.map { [.giveBack(step.number, to: $0)] } ?? []
    }

    /// No slot is free: asks how long a step would wait here and at some of the others.
    private mutating func compareWaits(at now: MonotonicInstant) -> [Effect] {
        compared = comparison.next(of: steps, beside: nodes, at: now)
        guard let (step, asked) = compared else { return [] }
        let question = PlacementQuestion(
            includesCoordinator: true, peers: asked.map(\.peer), layers: step.layers, primary: 0,
            step: SlotRequest(build: "", outlook: step.outlook))
        return [.ask(question)]
    }

    private func question(_ nodes: [NodeInfo], _ layers: [LayerDescriptor]) -> Effect {
        .ask(PlacementQuestion(includesCoordinator: false, peers: nodes.map(\.peer), layers: layers, primary: 0))
    }
}
