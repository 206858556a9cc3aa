internal import ClusterModel

/// One build's steps in a `SlotQueue`, and the slot time that they have used.
struct BuildSlotUsage: Sendable {
    /// The waiting steps in start order.
    var waiting: [SlotQueue.Ticket] = []
    var running = 0
    /// The round in which the build's next step starts.
    var turn = 0
    /// The slot time of all the build's steps until `countedAt`.
    private var counted = Duration.zero
    private(set) var countedAt: MonotonicInstant

    init(at now: MonotonicInstant) { countedAt = now }

    var isIdle: Bool { running == 0 && waiting.isEmpty }

    /// Returns the slot time of all the build's steps, including running ones.
    func used(at now: MonotonicInstant) -> Duration {
        counted + .nanoseconds((now - countedAt).nanoseconds * Int64(running))
    }

    /// Adds to the number of running steps; a negative number ends steps.
    mutating func add(running steps: Int, at now: MonotonicInstant) {
        counted = used(at: now)
        countedAt = now
        running += steps
    }
}
