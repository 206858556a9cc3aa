internal import ClusterModel
internal import Solver

/// The priorities and estimates of the steps waiting in a `SlotQueue`, the longest step first.
///
/// Peers query a busy node's expected wait several times per second, so the list is kept sorted.
struct QueuedEstimates: Sendable {
    struct Step: Sendable {
        var ticket: SlotQueue.Ticket
        var priority: BuildPriority
        var estimate: StepEstimate?
    }

    private(set) var steps: [Step] = []

    mutating func add(_ ticket: SlotQueue.Ticket, _ request: SlotRequest) {
        let seconds = Self.seconds(request.estimate)
        let place = steps.lastIndex { Self.seconds($0.estimate) >= seconds }.map { $0 + 1 } ?? 0
        steps.insert(Step(ticket: ticket, priority: request.priority, estimate: request.estimate), at: place)
    }

    mutating func remove(_ ticket: SlotQueue.Ticket) {
        if let place = steps.firstIndex(where: { $0.ticket == ticket }) { steps.remove(at: place) }
    }

    /// Returns the seconds until `step` gets a slot; `remaining` is the time until each slot is free, in ascending
    /// order.
    ///
    /// All steps that are at least as urgent start first, including the `arriving` ones. `isWaiting` means that `step`
    /// is in this list.
    func wait(
        of step: StepEstimate, behind arriving: [StepEstimate?], isWaiting: Bool, remaining: [Double]
    ) -> Double {
        var (remaining, own) = (remaining, isWaiting ? step : nil)
        func schedule(_ other: StepEstimate?) {
            guard other?.urgency ?? .infinity >= step.urgency else { return }
            guard own == nil || other != own else { return own = nil }
            remaining[0] += Self.seconds(other)
            for place in 1..<remaining.count where remaining[place] < remaining[place - 1] {
                remaining.swapAt(place, place - 1)
            }
        }
        for other in steps { schedule(other.estimate) }
        for other in arriving { schedule(other) }
        return remaining[0]
    }

    static func seconds(_ estimate: StepEstimate?) -> Double {
        estimate?.seconds ?? StepEstimate.defaultSeconds
    }
}
