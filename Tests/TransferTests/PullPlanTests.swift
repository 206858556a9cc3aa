internal import ClusterModel
internal import Testing
internal import Transfer

/// Tests how requests are assigned to holders, and when a holder is dropped.
@Suite struct PullPlanTests {
    private static let chunkBytes = 64 << 10

    /// A simulated pull.
    ///
    /// Each holder answers its requests in order, at its own rate.
    private struct Exchange {
        var plan: PullPlan
        var now = MonotonicInstant.zero
        var inFlight: [Int: [PullPlan.Request]] = [:]
        var dropped: [Int: PullPlan.Reason] = [:]
        var served: [Int: Int] = [:]
        var isStarved = false
        var isFinished = false
        /// The number of times that each request was verified.
        var checked: [Int: Int] = [:]

        init(chunks: Int, holders: Int) {
            plan = PullPlan(missing: Array(0..<chunks), holders: holders) { _ in PullPlanTests.chunkBytes }
        }

        mutating func feed(_ event: PullPlan.Event) {
            for effect in plan.handle(event, at: now) {
                switch effect {
                case .send(let holder, let request): inFlight[holder, default: []].append(request)
                case .check(_, let request): checked[request.number, default: 0] += 1
                case .drop(let holder, let reason):
                    dropped[holder] = reason
                    inFlight[holder] = nil
                case .starved: isStarved = true
                case .finished: isFinished = true
                }
            }
        }

        /// Answers the holder's oldest request.
        ///
        /// Returns false if it has none.
        mutating func answer(_ holder: Int) -> Bool {
            guard var line = inFlight[holder], !line.isEmpty else { return false }
            let request = line.removeFirst()
            inFlight[holder] = line
            served[holder, default: 0] += request.bytes
            let before = checked[request.number] ?? 0
            feed(.arrived(holder, request: request.number))
            if (checked[request.number] ?? 0) > before { feed(.stored(request: request.number)) }
            return true
        }

        /// Runs until the pull completes or no holder answers.
        ///
        /// Each holder takes the given milliseconds per request.
        mutating func run(_ milliseconds: [Int: Int]) {
            var next = milliseconds
            while !isFinished, let (holder, at) = next.min(by: { ($0.value, $0.key) < ($1.value, $1.key) }) {
                now = max(now, .zero + .milliseconds(at))
                next[holder] = at + (milliseconds[holder] ?? 1)
                guard answer(holder) || inFlight.values.contains(where: { !$0.isEmpty }) else { return }
            }
        }
    }

    @Test func `a faster holder serves more, each chunk is stored once, and a slow holder does not delay the end`() {
        var exchange = Exchange(chunks: 1_000, holders: 2)
        exchange.feed(.joined(1))
        exchange.feed(.joined(2))
        exchange.run([1: 10, 2: 100])
        #expect(exchange.isFinished && exchange.dropped.isEmpty)
        #expect(exchange.checked.count == exchange.plan.requests.count)
        #expect(exchange.checked.values.allSatisfy { $0 == 1 })
        let (fast, slow) = (exchange.served[1] ?? 0, exchange.served[2] ?? 0)
        #expect(fast > 5 * slow && slow > 0, "\(fast) \(slow)")
        // The slow holder's last requests were repeated to the fast one. Otherwise its window of two would take 200 ms.
        let alone = Double(exchange.plan.requests.count) * 10
        #expect((exchange.now - .zero).inSeconds * 1_000 < alone + 20)
    }

    @Test func `a fast holder has more requests in flight than a slow one`() {
        var exchange = Exchange(chunks: 4_000, holders: 2)
        exchange.feed(.joined(1))
        exchange.feed(.joined(2))
        var most: [Int: Int] = [:]
        for round in 1...40 {
            exchange.now = .zero + .milliseconds(round * 20)
            _ = exchange.answer(1)
            if round % 40 == 0 { _ = exchange.answer(2) }
            for holder in [1, 2] { most[holder] = max(most[holder] ?? 0, exchange.inFlight[holder]?.count ?? 0) }
        }
        #expect(most == [1: 8, 2: 2], "\(most)")
    }

    @Test func `requests move to another holder if theirs sends bad data, leaves or goes silent`() {
        for way in 0..<3 {
            var exchange = Exchange(chunks: 200, holders: 2)
            exchange.feed(.joined(1))
            exchange.feed(.joined(2))
            let own = exchange.inFlight[1] ?? []
            #expect(!own.isEmpty)
            switch way {
            case 0:
                exchange.feed(.arrived(1, request: own[0].number))
                exchange.feed(.rejected(1, request: own[0].number))
                #expect(exchange.dropped == [1: .corrupt])
            case 1:
                exchange.feed(.left(1))
                exchange.inFlight[1] = nil
                #expect(exchange.dropped.isEmpty)
            default:
                exchange.now = exchange.now + TransferLimits().idleTimeout
                exchange.feed(.progressed(2, .part(bytes: 1)))
                exchange.feed(.tick)
                #expect(exchange.dropped.isEmpty)
                exchange.now = exchange.now + .milliseconds(1)
                exchange.feed(.tick)
                #expect(exchange.dropped == [1: .stalled])
            }
            exchange.run([2: 10])
            #expect(exchange.isFinished, "way \(way)")
            let all = Set(exchange.plan.requests.map(\.number))
            #expect(Set(exchange.checked.keys) == all)
        }
    }

    @Test func `a pull without holders reports starvation once, and resumes when a holder is added`() {
        var exchange = Exchange(chunks: 50, holders: 1)
        exchange.feed(.joined(1))
        exchange.feed(.left(1))
        #expect(exchange.isStarved && !exchange.isFinished)
        exchange.isStarved = false
        exchange.inFlight = [:]
        exchange.feed(.tick)
        #expect(!exchange.isStarved)
        exchange.feed(.joined(2))
        exchange.run([2: 1])
        #expect(exchange.isFinished)
    }

    @Test func `a holder that trickles data is replaced, but not reported as corrupt`() {
        let limits = TransferLimits()
        var exchange = Exchange(chunks: 50, holders: 1)
        exchange.feed(.joined(1))
        let drop = Duration.seconds(4)
        #expect(drop < limits.idleTimeout)
        while exchange.dropped.isEmpty, exchange.now - .zero < limits.rateInterval * 3 {
            exchange.now = exchange.now + drop
            exchange.feed(.progressed(1, .part(bytes: 1)))
            exchange.feed(.tick)
        }
        #expect(exchange.dropped == [1: .stalled])
        #expect(exchange.now - .zero <= limits.rateInterval + drop)
        exchange.feed(.joined(2))
        exchange.run([2: 10])
        #expect(exchange.isFinished)
    }

    @Test func `a slow holder that sustains the minimum rate is not replaced`() {
        let limits = TransferLimits()
        var exchange = Exchange(chunks: 50, holders: 1)
        exchange.feed(.joined(1))
        for _ in 0..<300 {
            exchange.now = exchange.now + .seconds(1)
            exchange.feed(.progressed(1, .part(bytes: limits.rateMin)))
            exchange.feed(.tick)
        }
        #expect(exchange.dropped.isEmpty)
    }

    @Test func `a busy holder does not time out while it sends waiting messages`() {
        var exchange = Exchange(chunks: 50, holders: 1)
        exchange.feed(.joined(1))
        for _ in 0..<3_600 {
            exchange.now = exchange.now + .seconds(1)
            exchange.feed(.progressed(1, .waiting))
            exchange.feed(.tick)
        }
        #expect(exchange.dropped.isEmpty)
        var frozen = exchange
        frozen.now = frozen.now + TransferLimits().idleTimeout + .milliseconds(1)
        frozen.feed(.tick)
        #expect(frozen.dropped == [1: .stalled])
        // The rate excludes the time spent waiting.
        exchange.now = exchange.now + .milliseconds(10)
        for _ in 0..<3 {
            let answers = exchange.answer(1)
            #expect(answers)
            exchange.now = exchange.now + .milliseconds(10)
        }
        #expect((exchange.inFlight[1]?.count ?? 0) > 2)
    }

    @Test func `requests queued at a busy holder move to an available one`() {
        var exchange = Exchange(chunks: 50, holders: 2)
        exchange.feed(.joined(1))
        exchange.feed(.joined(2))
        #expect(exchange.inFlight[1]?.isEmpty == false)
        for _ in 0..<exchange.plan.requests.count where !exchange.isFinished {
            exchange.now = exchange.now + .seconds(1)
            exchange.feed(.progressed(1, .waiting))
            exchange.feed(.tick)
            let answers = exchange.answer(2)
            #expect(answers)
        }
        #expect(exchange.isFinished && exchange.dropped.isEmpty && exchange.served[1] == nil)
        #expect(exchange.checked.values.allSatisfy { $0 == 1 })
    }

    @Test func `a pack is accepted once, and only from a holder that it was requested from`() throws {
        var exchange = Exchange(chunks: 200, holders: 2)
        exchange.feed(.joined(1))
        exchange.feed(.joined(2))
        let own = try #require(exchange.inFlight[1]?.first)
        #expect(exchange.plan.expected(own.number, of: 1) == own.bytes)
        #expect(exchange.plan.expected(own.number, of: 2) == nil)
        #expect(exchange.plan.expected(own.number, of: 3) == nil)
        #expect(exchange.plan.expected(exchange.plan.requests.count, of: 1) == nil)
        let answers = exchange.answer(1)
        #expect(answers)
        #expect(exchange.plan.expected(own.number, of: 1) == nil)
        #expect(exchange.plan.isActive(1))
        let next = try #require(exchange.inFlight[1]?.first)
        exchange.feed(.left(1))
        #expect(!exchange.plan.isActive(1) && exchange.plan.expected(next.number, of: 1) == nil)
    }

    @Test func `storing a request before it has arrived fails a precondition`() async {
        await #expect(processExitsWith: .failure) {
            var plan = PullPlan(missing: [0, 1], holders: 1) { _ in 100 }
            _ = plan.handle(.joined(1), at: .zero)
            _ = plan.handle(.stored(request: 0), at: .zero)
        }
    }

    @Test func `missing chunks that are not in order fail a precondition`() async {
        await #expect(processExitsWith: .failure) { _ = PullPlan(missing: [1, 0], holders: 1) { _ in 100 } }
    }
}
