internal import ClusterModel
internal import DequeModule

/// Chooses the stream for the next frame: by priority, round robin among equals, and without starvation.
struct StreamScheduler {
    /// After this many frames of higher priority, one frame of the lowest waiting priority is sent.
    ///
    /// Urgent streams keep about 15/16 of a saturated link, and the others never look dead.
    static let starvationLimit = 16

    private var queues = StreamPriority.allCases.map { _ in Deque<UInt32>() }
    /// The number of frames sent while a stream of lower priority waited.
    private var passedOver = 0

    mutating func append(_ stream: UInt32, _ priority: StreamPriority) { queues[Int(priority.rawValue)].append(stream) }

    /// Whether an eligible stream is waiting; without `allowsBulk`, only control streams are eligible.
    func isWaiting(allowsBulk: Bool) -> Bool {
        StreamPriority.allCases.contains { !queues[Int($0.rawValue)].isEmpty && (allowsBulk || !$0.isBulk) }
    }

    /// Removes and returns the next stream to send.
    mutating func next(allowsBulk: Bool) -> (stream: UInt32, priority: StreamPriority)? {
        let waiting = StreamPriority.allCases.filter {
            !queues[Int($0.rawValue)].isEmpty && (allowsBulk || !$0.isBulk)
        }
        guard let first = waiting.first, let last = waiting.last else { return nil }
        let chosen: StreamPriority
        if first == last {
            chosen = first
        } else if passedOver >= Self.starvationLimit {
            passedOver = 0
            chosen = last
        } else {
            passedOver += 1
            chosen = first
        }
        return queues[Int(chosen.rawValue)].popFirst().map { ($0, chosen) }
    }
}
