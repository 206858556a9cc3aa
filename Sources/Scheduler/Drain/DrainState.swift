/// Decides what a draining node does next, and when its drain is over.
///
/// Results are copied from the first moment on, while builds and steps go on, so that little is lost if the node is killed
/// before its limit. The drain is complete after a pass over the results during which the node had no work.
package struct DrainState: Sendable {
    /// The node at one moment.
    package struct Sight: Sendable {
        /// Builds that it leads, or clients that may begin one.
        package var builds = 0
        /// Steps and pushes that run or wait here, for any home.
        package var steps = 0
        /// Results that it has made since its start.
        package var made: UInt64 = 0
        /// Whether another node takes work.
        package var hasTakers = false
        /// Whether the pass that was ordered last is under way.
        package var isCopying = false

        /// An idle node that is alone.
        package init() {}
    }

    /// Something that the node has to do now.
    package enum Order: Hashable, Sendable {
        /// Begin a pass that gives the results to other nodes.
        case copy
        /// End the steps of other homes, which place them anew.
        case moveSteps
        /// Ask clients to take their builds to another node.
        case handOver
        /// `isLate`: the limit has ended the drain.
        case end(isLate: Bool)
    }

    /// Between two passes while there is work.
    private static let pause = Duration.seconds(2)
    /// Steps move a fifth of the limit before it, and at most so long: the last results need that time.
    private static let reserveMax = Duration.seconds(5)
    /// Builds move after half of the limit, and at most so long: those that end sooner need not send their files again.
    private static let handOverDelayMax = Duration.seconds(10)

    private let limit: Duration
    private var lastCopying: Duration?
    /// `made` at the beginning of the last pass; nil if the node has had work since.
    private var madeBeforeQuietPass: UInt64?

    /// Begins a drain that takes `limit` at most.
    package init(limit: Duration) { self.limit = limit }

    /// The orders for what the node looks like, `elapsed` after the beginning.
    package mutating func orders(for sight: Sight, after elapsed: Duration) -> [Order] {
        let isQuiet = sight.builds == 0 && sight.steps == 0
        if !isQuiet || sight.made != madeBeforeQuietPass { madeBeforeQuietPass = nil }
        if sight.isCopying { lastCopying = elapsed }
        if madeBeforeQuietPass != nil, !sight.isCopying { return [.end(isLate: false)] }
        // Without a taker a step would only begin again at a node that drains too.
        let movesSteps = sight.steps > 0 && sight.hasTakers && elapsed >= limit - min(limit / 5, Self.reserveMax)
        var moves: [Order] = movesSteps ? [.moveSteps] : []
        if sight.builds > 0, sight.hasTakers, elapsed >= min(limit / 2, Self.handOverDelayMax) { moves += [.handOver] }
        guard elapsed < limit else { return moves + [.end(isLate: true)] }
        let isDue = lastCopying.map { elapsed - $0 >= Self.pause } ?? true
        guard !sight.isCopying, isQuiet || isDue else { return moves }
        lastCopying = elapsed
        madeBeforeQuietPass = isQuiet ? sight.made : nil
        return moves + [.copy]
    }
}
