/// Who wants a step that runs on a node, and so how long it goes on.
///
/// It goes on while somebody waits for it. When the last who waited were lost, as their home died, it goes on for a while,
/// as their build may come back by another node. Whoever joins it then takes their place: a build that comes back and is
/// cancelled ends the step at once, as any other does.
package struct StepSubscribers: Sendable {
    package enum Effect: Hashable, Sendable {
        case goOn
        /// Go on without anybody, and call `giveUp` with this number after a while.
        case goOnAlone(Int)
        /// Nobody wants it, and nobody can join it any more.
        case stop
    }

    private var count = 0
    private var waiting: Set<Int> = []
    /// The wait for builds that may come back; nil while somebody is there.
    private var vigil: Int?
    private var hasBegun = false
    private var isOvertaken = false
    private var isStopped = false

    package init() {}

    /// The step itself runs: until then it has done nothing that would be lost.
    package mutating func begun() { hasBegun = true }

    /// Somebody waits for the step from now on, under this number; nil when it is being stopped.
    package mutating func join() -> Int? {
        guard !isStopped else { return nil }
        count += 1
        waiting.insert(count)
        vigil = nil
        return count
    }

    /// Somebody waits no longer.
    ///
    /// `isLost`: the link broke before it said that it wants the step no more.
    package mutating func leave(_ number: Int, isLost: Bool) -> Effect {
        guard waiting.remove(number) != nil, waiting.isEmpty else { return .goOn }
        guard isLost, hasBegun, !isOvertaken else { return stop() }
        count += 1
        vigil = count
        return .goOnAlone(count)
    }

    /// The time is over in which lost builds might have come back.
    package mutating func giveUp(_ number: Int) -> Effect { vigil == number ? stop() : .goOn }

    /// Another node runs the same step by now: builds that come back find that run.
    package mutating func overtaken() -> Effect {
        isOvertaken = true
        return waiting.isEmpty && !isStopped ? stop() : .goOn
    }

    private mutating func stop() -> Effect {
        vigil = nil
        isStopped = true
        return .stop
    }
}
