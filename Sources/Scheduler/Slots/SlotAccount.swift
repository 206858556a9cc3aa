internal import ClusterModel

/// The steps of one build in a `SlotQueue`, and the time that they have had.
struct SlotAccount: Sendable {
    /// The next to start comes first.
    var waiting: [SlotQueue.Ticket] = []
    var running = 0
    /// The round of turns in which its next step starts.
    var turn = 0
    /// The time of all its steps in slots, until `countedAt`.
    private var counted = Duration.zero
    private(set) var countedAt: MonotonicInstant

    init(at now: MonotonicInstant) { countedAt = now }

    var isIdle: Bool { running == 0 && waiting.isEmpty }

    /// The time of all its steps in slots, those that still run included.
    func used(at now: MonotonicInstant) -> Duration {
        counted + .nanoseconds((now - countedAt).nanoseconds * Int64(running))
    }

    /// So many steps start, or end if the number is negative.
    mutating func add(running steps: Int, at now: MonotonicInstant) {
        counted = used(at: now)
        countedAt = now
        running += steps
    }
}
