package import ClusterModel

/// Decides which chunks of a layer to request from which holder, and when to drop a holder.
///
/// The missing chunks are split into requests in layer order. Each holder has a window of requests in flight, sized by
/// its measured rate, so the fastest holder gets the most. When the queue is empty, an idle holder also gets the last
/// request of a slower one, and the first response wins.
///
/// A holder is dropped if it stalls (`StallDetector`) or sends corrupt data, and its requests are requeued. A busy
/// holder is kept while it reports `waiting`, and idle holders take over its requests.
package struct PullPlan: Sendable {
    /// The number that the shell assigns to a holder's stream.
    package typealias Holder = Int

    package struct Request: Sendable, Hashable {
        package let number: Int
        /// Chunk ordinals.
        package let ranges: [Range<Int>]
        package let bytes: Int
    }

    package enum Event: Sendable {
        case joined(Holder)
        /// The holder reported that it is busy, or sent part of a requested pack.
        case progressed(Holder, StallDetector.Progress)
        /// A pack has arrived completely.
        case arrived(Holder, request: Int)
        /// The chunks of a request were verified and stored.
        case stored(request: Int)
        /// The data of a request did not match the chunk digests.
        case rejected(Holder, request: Int)
        /// The holder's stream ended.
        case left(Holder)
        case tick
    }

    package enum Effect: Sendable, Hashable {
        case send(Holder, Request)
        /// Verify and store the pack, which is the first response to this request.
        case check(Holder, Request)
        case drop(Holder, Reason)
        /// Chunks are missing and no holder is left.
        case starved
        case finished
    }

    package enum Reason: Sendable, Hashable {
        case stalled
        case corrupt
    }

    /// Smaller requests are not worth a round trip.
    ///
    /// Larger ones would spread less evenly over several holders.
    package static let requestBytesMin = 256 << 10
    private static let windowMin = 2
    private static let windowMax = 8
    /// The window covers this many seconds at the holder's rate.
    private static let windowSeconds = 0.25
    /// The assumed rate of an unmeasured holder, in bytes per second.
    private static let defaultRate = 4_000_000.0

    private enum State: Sendable, Hashable {
        case waiting
        case inFlight(copies: Int)
        case checking
        case done
    }

    private struct HolderState: Sendable {
        let holder: Holder
        /// The requests in flight, in response order.
        var inFlight: [Int] = []
        var stallDetector: StallDetector
        var lastArrival: MonotonicInstant
        /// Bytes per second; nil before the first pack.
        var rate: Double?
        /// Whether the holder is busy with other pullers.
        var isWaiting = false

        mutating func progressed(_ progress: StallDetector.Progress, at now: MonotonicInstant) {
            stallDetector.record(progress, at: now)
            isWaiting = progress == .waiting
            // Measure its rate from the time when it starts to serve.
            if isWaiting { lastArrival = now }
        }
    }

    package let limits: TransferLimits
    package let requests: [Request]
    private var states: [State]
    /// The queued requests, with the next one last.
    private var queue: [Int]
    private var active: [HolderState] = []
    private var doneCount = 0
    private var isStarved = true

    /// Plans the pull of the ascending `missing` ordinals from up to `holders` holders.
    ///
    /// `length` returns a chunk's size.
    package init(
        missing: [Int], holders: Int, limits: TransferLimits = TransferLimits(), length: (Int) -> Int
    ) {
        let total = missing.reduce(0) { $0 + length($1) }
        let target = min(
            TransferMessage.packBytesMax, max(Self.requestBytesMin, total / max(1, holders * Self.windowMax)))
        var requests: [Request] = []
        var ranges: [Range<Int>] = []
        var bytes = 0
        var last = -1
        for ordinal in missing {
            let next = length(ordinal)
            precondition(ordinal > last, "chunk \(ordinal) is missing behind chunk \(last)")
            precondition(1...Self.requestBytesMin ~= next, "chunk \(ordinal) has \(next) bytes")
            last = ordinal
            let opensRange = ranges.last?.upperBound != ordinal
            if bytes > 0, bytes + next > target || opensRange && ranges.count == TransferMessage.rangesMax {
                requests.append(Request(number: requests.count, ranges: ranges, bytes: bytes))
                ranges = []
                bytes = 0
            }
            ranges.append(ordinal: ordinal)
            bytes += next
        }
        if bytes > 0 { requests.append(Request(number: requests.count, ranges: ranges, bytes: bytes)) }
        self.limits = limits
        self.requests = requests
        states = Array(repeating: .waiting, count: requests.count)
        queue = requests.indices.reversed()
    }

    package var isFinished: Bool { doneCount == requests.count }

    /// Returns whether the holder has joined and has neither left nor been dropped.
    package func isActive(_ holder: Holder) -> Bool { index(of: holder) != nil }

    /// Returns the size of the pack expected from a holder, or nil if the request is not in flight there.
    package func expected(_ request: Int, of holder: Holder) -> Int? {
        guard let index = index(of: holder), active[index].inFlight.contains(request) else { return nil }
        return requests[request].bytes
    }

    package mutating func handle(_ event: Event, at now: MonotonicInstant) -> [Effect] {
        defer { checkInvariants() }
        switch event {
        case .joined(let holder):
            precondition(!isActive(holder), "holder \(holder) joined twice")
            guard !isFinished else { return [.finished] }
            isStarved = false
            active.append(HolderState(holder: holder, stallDetector: StallDetector(limits, at: now), lastArrival: now))
            return assign(at: now)
        case .progressed(let holder, let progress):
            if let index = index(of: holder) { active[index].progressed(progress, at: now) }
            return []
        case .arrived(let holder, let number): return arrived(holder, number, at: now)
        case .stored(let number):
            precondition(states[number] == .checking, "request \(number) was stored and is \(states[number])")
            states[number] = .done
            doneCount += 1
            return isFinished ? [.finished] : assign(at: now)
        case .rejected(let holder, let number):
            precondition(states[number] == .checking, "request \(number) was rejected and is \(states[number])")
            states[number] = .waiting
            queue.append(number)
            return (isActive(holder) ? [.drop(holder, .corrupt)] : []) + remove(holder, at: now)
        case .left(let holder): return remove(holder, at: now)
        case .tick:
            var stalled: [Holder] = []
            for index in active.indices where !active[index].inFlight.isEmpty {
                let isStalled = active[index].stallDetector.isStalled(at: now)
                if isStalled { stalled.append(active[index].holder) }
            }
            return stalled.flatMap { [.drop($0, .stalled)] + remove($0, at: now) } + assign(at: now)
        }
    }

    private mutating func arrived(_ holder: Holder, _ number: Int, at now: MonotonicInstant) -> [Effect] {
        guard let index = index(of: holder), let position = active[index].inFlight.firstIndex(of: number) else {
            return []
        }
        active[index].inFlight.remove(at: position)
        active[index].progressed(.answer, at: now)
        let seconds = max(1e-4, (now - active[index].lastArrival).inSeconds)
        let rate = Double(requests[number].bytes) / seconds
        active[index].rate = active[index].rate.map { $0 * 0.7 + rate * 0.3 } ?? rate
        active[index].lastArrival = now
        var effects: [Effect] = []
        if case .inFlight = states[number] {
            states[number] = .checking
            effects.append(.check(holder, requests[number]))
        }
        return effects + assign(at: now)
    }

    private mutating func remove(_ holder: Holder, at now: MonotonicInstant) -> [Effect] {
        if let index = index(of: holder) {
            for number in active.remove(at: index).inFlight.reversed() {
                guard case .inFlight(let copies) = states[number] else { continue }
                states[number] = copies > 1 ? .inFlight(copies: copies - 1) : .waiting
                if copies <= 1 { queue.append(number) }
            }
        }
        guard active.isEmpty else { return assign(at: now) }
        guard !queue.isEmpty, !isStarved else { return [] }
        isStarved = true
        return [.starved]
    }

    /// Fills every window.
    private mutating func assign(at now: MonotonicInstant) -> [Effect] {
        var effects: [Effect] = []
        // Assign round-robin, so that holders that join together share the requests.
        var isOver = false
        while !isOver {
            isOver = true
            for index in active.indices where active[index].inFlight.count < window(of: active[index]) {
                guard let number = queue.popLast() else { break }
                effects.append(send(number, index, copies: 1, at: now))
                isOver = false
            }
        }
        if queue.isEmpty { steal(at: now, &effects) }
        return effects
    }

    private mutating func send(_ number: Int, _ index: Int, copies: Int, at now: MonotonicInstant) -> Effect {
        let before = copies == 1 ? State.waiting : .inFlight(copies: copies - 1)
        precondition(states[number] == before, "request \(number) is being sent and is \(states[number])")
        states[number] = .inFlight(copies: copies)
        if active[index].inFlight.isEmpty {
            active[index].stallDetector = StallDetector(limits, at: now)
            active[index].lastArrival = now
        }
        active[index].inFlight.append(number)
        return .send(active[index].holder, requests[number])
    }

    /// Duplicates the last requests of slower holders to idle holders.
    private mutating func steal(at now: MonotonicInstant, _ effects: inout [Effect]) {
        for index in active.indices where active[index].inFlight.isEmpty && !active[index].isWaiting {
            let own = active[index].rate ?? Self.defaultRate
            var best: (number: Int, seconds: Double)?
            for other in active where other.holder != active[index].holder {
                guard let last = other.inFlight.last(where: { states[$0] == .inFlight(copies: 1) }) else { continue }
                let rest = other.inFlight.reduce(0) { $0 + requests[$1].bytes }
                // For a holder that has sent nothing, estimate the rate from the time since the request.
                let rate = other.rate ?? Double(requests[last].bytes) / max(1e-3, (now - other.lastArrival).inSeconds)
                // A busy holder may never start.
                let seconds = other.isWaiting ? .infinity : Double(rest) / max(1, rate)
                if seconds > best?.seconds ?? 0 { best = (last, seconds) }
            }
            guard let best, best.seconds > 2 * Double(requests[best.number].bytes) / own else { continue }
            effects.append(send(best.number, index, copies: 2, at: now))
        }
    }

    /// Checks after every event that no window has room while requests are queued, and that a finished pull has no
    /// queue.
    private func checkInvariants() {
        precondition(!isFinished || queue.isEmpty, "requests \(queue) are queued in a finished pull")
        precondition(!isStarved || active.isEmpty, "\(active.count) holders are active in a starved pull")
        guard !queue.isEmpty else { return }
        for state in active where state.inFlight.count < window(of: state) {
            preconditionFailure(
                "holder \(state.holder) has only \(state.inFlight) in flight while \(queue.count) requests are queued")
        }
    }

    private func window(of state: HolderState) -> Int {
        guard let rate = state.rate, let largest = requests.first?.bytes, largest > 0 else { return Self.windowMin }
        let wanted = (rate * Self.windowSeconds / Double(largest)).rounded(.up)
        return max(Self.windowMin, wanted < Double(Self.windowMax) ? Int(wanted) : Self.windowMax)
    }

    private func index(of holder: Holder) -> Int? { active.firstIndex { $0.holder == holder } }
}

extension [Range<Int>] {
    /// Appends one number, and extends the last range if the number follows it.
    package mutating func append(ordinal: Int) {
        if let last, last.upperBound == ordinal {
            self[count - 1] = last.lowerBound..<ordinal + 1
        } else {
            append(ordinal..<ordinal + 1)
        }
    }
}
