internal import OCI
internal import Interfaces
internal import Synchronization

/// What happened in one build, kept from the beginning, for clients that come late.
///
/// A build that says more than is kept loses its oldest output, never its newest, and never the states of vertices, of
/// which there are a handful a vertex. Who reads along misses nothing unless it falls that far behind.
///
/// Readers are woken outside the lock: to resume a task takes a lock of the task's own, which is held while it is cancelled
/// and comes back for this one.
final class EventLog: Sendable {
    /// Log pieces and progress that are kept; a build of 100 steps with clipped logs stays far below.
    static let detailsMax = 100_000
    /// Bytes of step output that are kept: 32 steps with all the output that a step may have.
    static let logBytesMax = 64 << 20
    static let truncationNotice = Array("[earlier output of this step was truncated]\n".utf8)

    private struct Reader {
        /// Index of the event that it is told next.
        var next = 0
        var waiter: CheckedContinuation<Void, Never>?
    }

    private struct State {
        var events: [BuildEvent] = []
        var details = 0
        var logBytes = 0
        /// Vertices without their earliest output.
        var truncatedVertices: Set<Digest> = []
        var isEnded = false
        var readers: [UInt64: Reader] = [:]
        var count: UInt64 = 0

        mutating func takeWaiters() -> [CheckedContinuation<Void, Never>] {
            readers.keys.compactMap { readers[$0]?.waiter.take() }
        }
    }

    private let detailsMax: Int
    private let logBytesMax: Int
    private let state = Mutex(State())

    init(detailsMax: Int = EventLog.detailsMax, logBytesMax: Int = EventLog.logBytesMax) {
        self.detailsMax = detailsMax
        self.logBytesMax = logBytesMax
    }

    func append(_ event: BuildEvent) {
        let waiters = state.withLock { state -> [CheckedContinuation<Void, Never>] in
            guard !state.isEnded else { return [] }
            state.events.append(event)
            if case .vertex = event {} else { state.details += 1 }
            if case .log(let log) = event { state.logBytes += log.bytes.count }
            if state.details > detailsMax || state.logBytes > logBytesMax { trim(&state) }
            return state.takeWaiters()
        }
        for waiter in waiters { waiter.resume() }
    }

    /// Drops the older half of all details, so that this happens rarely.
    private func trim(_ state: inout State) {
        var kept: [BuildEvent] = []
        var indexes: [Int: Int] = [:]
        let wanted = Set(state.readers.values.map(\.next))
        for (index, event) in state.events.enumerated() {
            if wanted.contains(index) { indexes[index] = kept.count }
            let isFull = state.details > detailsMax / 2 || state.logBytes > logBytesMax / 2
            switch event {
            case .log(let log) where isFull && log.bytes != Self.truncationNotice:
                state.logBytes -= log.bytes.count
                guard state.truncatedVertices.insert(log.vertex).inserted else {
                    state.details -= 1
                    continue
                }
                // Its text tells of the gap, and takes the place of the first piece.
                let text = VertexLog(
                    vertex: log.vertex, timestamp: log.timestamp, stream: log.stream, bytes: Self.truncationNotice)
                state.logBytes += text.bytes.count
                kept.append(.log(text))
            case .status where isFull: state.details -= 1
            default: kept.append(event)
            }
        }
        for number in state.readers.keys {
            let next = state.readers[number]?.next ?? 0
            state.readers[number]?.next = indexes[next] ?? kept.count
        }
        state.events = kept
    }

    func end() {
        let waiters = state.withLock { state in
            state.isEnded = true
            return state.takeWaiters()
        }
        for waiter in waiters { waiter.resume() }
    }

    /// Everything from the first event on; ends with the build.
    func events() -> AsyncStream<BuildEvent> {
        let number = state.withLock { state in
            state.count += 1
            state.readers[state.count] = Reader()
            return state.count
        }
        return AsyncStream { await self.next(for: number) }
    }

    private enum Step {
        case event(BuildEvent)
        case wait
        case end
    }

    private func next(for number: UInt64) async -> BuildEvent? {
        while !Task.isCancelled {
            switch step(of: number) {
            case .event(let event): return event
            case .end: return nil
            case .wait: await wait(number)
            }
        }
        state.withLock { $0.readers[number] = nil }
        return nil
    }

    private func step(of number: UInt64) -> Step {
        state.withLock { state in
            guard let next = state.readers[number]?.next else { return .end }
            if next < state.events.count {
                state.readers[number]?.next += 1
                return .event(state.events[next])
            }
            guard state.isEnded else { return .wait }
            state.readers[number] = nil
            return .end
        }
    }

    /// Waits for news, the end, or a cancellation.
    private func wait(_ number: UInt64) async {
        await withTaskCancellationHandler {
            await withCheckedContinuation { continuation in
                let isReady = state.withLock { state in
                    guard let reader = state.readers[number], reader.next == state.events.count, !state.isEnded,
                        !Task.isCancelled
                    else { return true }
                    state.readers[number]?.waiter = continuation
                    return false
                }
                if isReady { continuation.resume() }
            }
        } onCancel: {
            state.withLock { $0.readers[number]?.waiter.take() }?.resume()
        }
    }
}
