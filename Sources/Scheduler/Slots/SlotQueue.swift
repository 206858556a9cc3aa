package import ClusterModel
package import Solver

/// Decides which waiting step of a node starts next.
///
/// - **Order.** The higher priority goes first, then a small build, then the build with fewer running steps. Equal builds
///   take turns, in which a long chain is ahead by a bounded number (`DurationEstimate`), and within a round work of peers goes
///   first. The steps of one build start by the length of their chains, then in the order in which they came.
/// - **Spare slots.** A running step cannot give its slot back. So a small build gets a spare slot while a big one has more
///   slots than it, and any build gets one while a less urgent one runs. A step that stays long in a spare slot takes over
///   the next slot that becomes free. In a crowd a build that is known to be large gets none.
/// - **Priority slot.** When nothing else lets it start, a high-priority build without a running step gets one extra slot.
/// - **Memory.** A step starts only if the memory that it needed before fits beside that of the running steps. Others pass
///   it meanwhile only as far as they leave room for it. Nobody passes a step that has to run alone.
///
/// Whenever nothing runs and something waits, a step starts.
package struct SlotQueue: Sendable {
    /// The caller's number for one request; no two that wait or run have the same.
    package typealias Ticket = Int

    package enum Event: Sendable {
        case requested(Ticket, SlotRequest)
        /// The step has ended, or waits no longer: it was cancelled or taken back. An unknown ticket is ignored.
        case left(Ticket)
        /// A step of this coarse name held so many bytes at once.
        case measured(name: String, peakBytes: Int64)
        /// All steps together may have so many bytes from now on; nil, as at first, when nobody knows.
        case memoryChanged(bytes: Int64?)
        /// The running steps hold so many bytes together, which counts where it is more than was expected of them.
        case memoryHeld(bytes: Int64)
        /// The time of `wakeAt` has come.
        case woke
    }

    package enum Effect: Hashable, Sendable {
        /// The step starts, and has its slot until it has `left`.
        case grant(Ticket, isSpare: Bool)
        /// The queue is full; the ticket is forgotten.
        case refuse(Ticket)
    }

    /// Steps that wait at a node: several times as many as one home gives out, so that not all nodes can be full.
    package static let waitingMaxDefault = 4_096
    /// A step that has run this long is likely to go on, and makes its build a big one.
    package static let longStep = Duration.seconds(3)
    /// A build whose steps have had this much time is a big one.
    static let bigUse = Duration.seconds(10)
    /// A build is small until its steps have had this much time; after that only beside one that has had `bigFactor`
    /// times as much.
    static let smallUse = Duration.seconds(60)
    static let bigFactor = 4
    /// Between two looks at whether a build has become big.
    static let wakePeriod = Duration.seconds(1)
    /// The time of a build without steps is remembered at least this long: its next step may be on its way.
    static let accountLife = Duration.seconds(60)

    /// A step is one turn ahead for each so many seconds of its chain, and `leadMax` turns at most.
    private static let secondsPerTurn = 1.0
    private static let leadMax = 256.0
    /// Small builds go first so many times in a row; then another one does.
    package static let smallStreakMax = 4
    /// From so many builds on a node on, those that are known to be large leave the spare slots to the small ones.
    private static let crowd = 3

    /// The least starts first.
    private typealias Rank = (priority: Int, size: Int, running: Int, turn: Double, origin: Int, arrival: Int)

    private struct Running: Sendable {
        var request: SlotRequest
        var since: MonotonicInstant
        var isSpare: Bool
        /// Whether it started before a step that was ahead of it and waited for memory.
        var hasPassed: Bool
    }

    package let slots: Int
    package let spareSlots: Int
    private let hasPrioritySlot: Bool
    package let waitingMax: Int
    /// The time at which a step may start though nothing else happens; the caller sends `woke` then.
    package private(set) var wakeAt: MonotonicInstant?

    private var waiting: [Ticket: (request: SlotRequest, arrival: Int)] = [:]
    private var outlooks = WaitingOutlooks()
    private var running: [Ticket: Running] = [:]
    private var accounts: [BuildID: SlotAccount] = [:]
    /// Builds with waiting steps.
    private var line: Set<BuildID> = []
    private var sparesTaken = 0
    /// The step in the priority slot, which is a spare slot but not one of `sparesTaken`.
    private var priorityTicket: Ticket?
    /// Steps of small builds that have got a slot since the last other step.
    private var smallStreak = 0
    private var arrivals = 0
    private var round = 0
    private var sweptAt: MonotonicInstant?
    private var memoryBytes: Int64?
    private var heldBytes: Int64 = 0
    private var estimates = MemoryEstimates()

    /// At most `slots + spareSlots` steps run at once, and one more with `hasPrioritySlot`; at most `waitingMax` wait.
    package init(slots: Int, spareSlots: Int = 0, hasPrioritySlot: Bool = false, waitingMax: Int = waitingMaxDefault) {
        precondition(slots > 0 && spareSlots >= 0, "a queue with \(slots) slots and \(spareSlots) spare ones")
        self.slots = slots
        self.spareSlots = spareSlots
        self.hasPrioritySlot = hasPrioritySlot
        self.waitingMax = waitingMax
    }

    /// The spare slots of a node unless its operator says otherwise: enough for the fair share of a second build.
    package static func spareSlots(beside slots: Int) -> Int { (slots + 1) / 2 }

    /// Steps that run, those in spare slots included.
    package var runningCount: Int { running.count }
    package var waitingCount: Int { waiting.count }

    /// The builds that have running steps, each once, ordered by the start of their oldest step.
    package var holders: [BuildID] {
        var seen: Set<BuildID> = []
        let steps = running.sorted { ($0.value.since, $0.key) < ($1.value.since, $1.key) }
        return steps.map(\.value.request.build).filter { seen.insert($0).inserted }
    }

    /// Takes what happened and returns the steps that start now, in order.
    package mutating func handle(_ event: Event, at now: MonotonicInstant) -> [Effect] {
        switch event {
        case .requested(let ticket, let request):
            // A step that runs once more has had its place already.
            guard waiting.count < waitingMax || request.isAlone else { return [.refuse(ticket)] }
            enqueue(ticket, request, at: now)
        case .left(let ticket): remove(ticket, at: now)
        case .measured(let name, let peak): estimates.record(name, peak: peak)
        case .memoryChanged(let bytes): memoryBytes = bytes
        case .memoryHeld(let bytes): heldBytes = bytes
        case .woke: break
        }
        var effects: [Effect] = []
        while let effect = startNext(at: now) ?? startInPrioritySlot(at: now) { effects.append(effect) }
        let mayLend = sparesTaken < spareSlots && line.contains { (accounts[$0]?.running ?? 0) < running.count }
        wakeAt = mayLend ? wakeAt.flatMap { $0 > now ? $0 : nil } ?? now + Self.wakePeriod : nil
        return effects
    }

    /// The reason for which a step waits; nil when it does not wait.
    package func wait(of ticket: Ticket) -> SlotWait? {
        guard let request = waiting[ticket]?.request else { return nil }
        if isAtLimit(request), let steps = request.stepsMax { return .limit(steps: steps) }
        if request.isAlone { return .emptyNode }
        if running.values.contains(where: \.request.isAlone) { return .otherStep }
        if !fits(request) { return .memory(bytes: estimates.expected(request)) }
        return hasFreeSlot ? .otherStep : .slot
    }

    /// Whether a step that came now would start at once in a spare slot.
    package func wouldLend(to request: SlotRequest, at now: MonotonicInstant) -> Bool {
        if !hasFreeSlot, qualifiesForPrioritySlot(request) { return true }
        let account = accounts[request.build] ?? SlotAccount(at: now)
        guard !hasFreeSlot, sparesTaken < spareSlots, account.waiting.isEmpty else { return false }
        guard !running.values.contains(where: \.request.isAlone) else { return false }
        return lenders(at: now).contains { $0.yields(to: request, of: account, at: now) }
    }

    /// The seconds until a step that came now would have a slot, if steps take as long as their homes expect.
    ///
    /// `arriving` steps will be in line before it. `isWaiting`: it is in this queue already. Priorities, turns and memory are left out.
    package func expectedWait(
        of step: DurationEstimate, behind arriving: [DurationEstimate?], isWaiting: Bool = false, at now: MonotonicInstant
    ) -> Double {
        var rests = running.values.map { other in
            let (expected, run) = (other.request.outlook?.seconds ?? 0, (now - other.since).inSeconds)
            // A step that is overdue may go on for long.
            return expected > run ? expected - run : max(run / 2, expected > 0 ? 0 : DurationEstimate.defaultSeconds)
        }
        rests += repeatElement(0, count: max(0, slots - rests.count))
        rests.sort()
        rests.removeFirst(rests.count - slots)
        return outlooks.wait(of: step, behind: arriving, isWaiting: isWaiting, rests: rests)
    }

    // MARK: Coming and going

    private mutating func enqueue(_ ticket: Ticket, _ request: SlotRequest, at now: MonotonicInstant) {
        precondition(waiting[ticket] == nil && running[ticket] == nil, "ticket \(ticket) was requested twice")
        forgetIdleBuilds(at: now)
        arrivals += 1
        waiting[ticket] = (request, arrivals)
        outlooks.add(ticket, request)
        var account = accounts.removeValue(forKey: request.build) ?? SlotAccount(at: now)
        if line.insert(request.build).inserted { account.turn = round + 1 }
        // A step that a more urgent build shares has that build's priority.
        let last = account.waiting.lastIndex { other in
            guard let other = waiting[other]?.request else { return true }
            return (other.priority, other.isAlone ? 1 : 0, other.outlook?.chainSeconds ?? 0)
                >= (request.priority, request.isAlone ? 1 : 0, request.outlook?.chainSeconds ?? 0)
        }
        account.waiting.insert(ticket, at: last.map { $0 + 1 } ?? 0)
        accounts[request.build] = account
    }

    private mutating func remove(_ ticket: Ticket, at now: MonotonicInstant) {
        if let build = waiting.removeValue(forKey: ticket)?.request.build {
            outlooks.remove(ticket)
            if let index = accounts[build]?.waiting.firstIndex(of: ticket) {
                accounts[build]?.waiting.remove(at: index)
            }
            if accounts[build]?.waiting.isEmpty == true { line.remove(build) }
        } else if let step = running.removeValue(forKey: ticket) {
            accounts[step.request.build]?.add(running: -1, at: now)
            if step.isSpare { freeSpareSlot(of: ticket) } else { takeOverSlot(at: now) }
        }
    }

    /// Moves the oldest long step from a spare slot to the one that has become free.
    private mutating func takeOverSlot(at now: MonotonicInstant) {
        guard sparesTaken > 0 || priorityTicket != nil else { return }
        let long = running.filter { $0.value.isSpare && now - $0.value.since >= Self.longStep }
        guard let oldest = long.min(by: { ($0.value.since, $0.key) < ($1.value.since, $1.key) }) else { return }
        running[oldest.key]?.isSpare = false
        freeSpareSlot(of: oldest.key)
    }

    private mutating func freeSpareSlot(of ticket: Ticket) {
        if ticket == priorityTicket { priorityTicket = nil } else { sparesTaken -= 1 }
    }

    private mutating func forgetIdleBuilds(at now: MonotonicInstant) {
        if let sweptAt, now - sweptAt < Self.accountLife { return }
        sweptAt = now
        accounts = accounts.filter { !$0.value.isIdle || now - $0.value.countedAt < Self.accountLife }
    }

    // MARK: The next step

    private var hasFreeSlot: Bool { running.count - sparesTaken - (priorityTicket == nil ? 0 : 1) < slots }

    private func qualifiesForPrioritySlot(_ request: SlotRequest) -> Bool {
        hasPrioritySlot && priorityTicket == nil && request.priority == .high && !request.isAlone
            && accounts[request.build]?.running ?? 0 == 0 && fits(request)
    }

    /// Also passes a step that runs alone, as that step may hang.
    private mutating func startInPrioritySlot(at now: MonotonicInstant) -> Effect? {
        guard hasPrioritySlot, priorityTicket == nil else { return nil }
        let qualified = line.compactMap { build -> (ticket: Ticket, request: SlotRequest, arrival: Int)? in
            guard let ticket = accounts[build]?.waiting.first, let (request, arrival) = waiting[ticket] else {
                return nil
            }
            return qualifiesForPrioritySlot(request) ? (ticket, request, arrival) : nil
        }
        guard let first = qualified.min(by: { $0.arrival < $1.arrival }) else { return nil }
        priorityTicket = first.ticket
        return start(first.ticket, first.request, hasPassed: false, at: now)
    }

    private mutating func startNext(at now: MonotonicInstant) -> Effect? {
        guard !line.isEmpty, hasFreeSlot || sparesTaken < spareSlots else { return nil }
        guard !running.values.contains(where: \.request.isAlone) else { return nil }
        var blocked: SlotRequest?
        for ticket in candidates(at: now) {
            guard let request = waiting[ticket]?.request else { continue }
            guard running.isEmpty || (!request.isAlone && fits(request)) else {
                if request.isAlone { return nil }
                blocked = blocked ?? request
                continue
            }
            if let blocked {
                let passing = running.values.filter(\.hasPassed)
                guard fits(blocked, beside: passing, and: estimates.expected(request)) else { continue }
            }
            return start(ticket, request, hasPassed: blocked != nil, at: now)
        }
        return nil
    }

    private mutating func start(
        _ ticket: Ticket, _ request: SlotRequest, hasPassed: Bool, at now: MonotonicInstant
    ) -> Effect {
        let isSpare = ticket == priorityTicket || !hasFreeSlot
        remove(ticket, at: now)
        running[ticket] = Running(request: request, since: now, isSpare: isSpare, hasPassed: hasPassed)
        if isSpare, ticket != priorityTicket { sparesTaken += 1 }
        if request.outlook?.isSmall != true { smallStreak = 0 } else if !isSpare { smallStreak += 1 }
        round = max(round, accounts[request.build]?.turn ?? 0)
        accounts[request.build]?.turn = round + 1
        accounts[request.build]?.add(running: 1, at: now)
        return .grant(ticket, isSpare: isSpare)
    }

    /// The first waiting step of each build for which there is a slot, in the order of their claims to it.
    private func candidates(at now: MonotonicInstant) -> [Ticket] {
        let lenders = hasFreeSlot ? nil : self.lenders(at: now)
        // A long queue is looked at each second, and as a rule no step in it may have a spare slot.
        if let lenders,
            !outlooks.steps.contains(where: { step in
                lenders.contains { $0.mayYield(to: step.priority, step.outlook) }
            })
        {
            return []
        }
        var found: [(ticket: Ticket, rank: Rank)] = []
        found.reserveCapacity(line.count)
        for build in line {
            guard let account = accounts[build], let ticket = account.waiting.first,
                let (request, arrival) = waiting[ticket], !isAtLimit(request)
            else { continue }
            if let lenders, !lenders.contains(where: { $0.yields(to: request, of: account, at: now) }) { continue }
            found.append((ticket, rank(request, of: account, arrival: arrival)))
        }
        // No two have the same arrival: the order of the set does not show.
        return found.sorted { $0.rank < $1.rank }.map(\.ticket)
    }

    private func rank(_ request: SlotRequest, of account: SlotAccount, arrival: Int) -> Rank {
        let isSmall = request.outlook?.isSmall == true
        let lead = isSmall ? 0 : min(Self.leadMax, (request.outlook?.chainSeconds ?? 0) / Self.secondsPerTurn)
        let goesFirst = isSmall == (smallStreak < Self.smallStreakMax || !hasFreeSlot)
        return (
            -request.priority.rawValue, goesFirst ? 0 : 1, account.running, Double(account.turn) - lead,
            request.isFromPeer ? 0 : 1, arrival
        )
    }

    private func isAtLimit(_ request: SlotRequest) -> Bool {
        request.stepsMax.map { (accounts[request.build]?.running ?? 0) >= max(1, $0) } ?? false
    }

    /// Whether the request's memory is there now.
    private func fits(_ request: SlotRequest) -> Bool {
        fits(request, beside: running.values) && fits(request, beside: [], and: heldBytes)
    }

    /// Whether the memory of the request, of these steps and `more` bytes is there at once.
    private func fits(_ request: SlotRequest, beside steps: some Sequence<Running>, and more: Int64 = 0) -> Bool {
        guard let memoryBytes else { return true }
        return steps.reduce(estimates.expected(request) + more) { $0 + estimates.expected($1.request) } <= memoryBytes
    }

    // MARK: Spare slots

    /// A running step, for whose slot another build may get a spare one.
    private struct Lender {
        var priority: BuildPriority
        /// The running steps of its build and their time so far; nil unless the build is big.
        var big: (running: Int, used: Duration)?
        /// Builds that are known to have more seconds of work get no spare slot for this one.
        var borrowerSecondsMax: Double

        /// Whether it may yield to such a step, whatever that step's build has had here.
        func mayYield(to other: BuildPriority, _ outlook: DurationEstimate?) -> Bool {
            guard other == priority else { return other > priority }
            return big != nil && outlook?.buildSeconds ?? 0 <= borrowerSecondsMax
        }

        func yields(to request: SlotRequest, of account: SlotAccount, at now: MonotonicInstant) -> Bool {
            guard mayYield(to: request.priority, request.outlook) else { return false }
            guard request.priority == priority else { return true }
            guard let big, big.running > account.running else { return false }
            let used = account.used(at: now)
            return used < SlotQueue.smallUse || used * SlotQueue.bigFactor <= big.used
        }
    }

    /// A build is big when it could fill the node by itself, has a long step, or has had much time.
    private func lenders(at now: MonotonicInstant) -> [Lender] {
        let isCrowded = line.count >= Self.crowd || line.union(running.values.map(\.request.build)).count >= Self.crowd
        return running.values.compactMap { step in
            guard !step.isSpare, let account = accounts[step.request.build] else { return nil }
            let used = account.used(at: now)
            let isWide = account.running + account.waiting.count >= max(2, slots)
            let isBig = isWide || now - step.since >= Self.longStep || used >= Self.bigUse
            let size = max(used.inSeconds, step.request.outlook?.buildSeconds ?? 0)
            return Lender(
                priority: step.request.priority, big: isBig ? (account.running, used) : nil,
                borrowerSecondsMax: isCrowded
                    ? max(DurationEstimate.smallSecondsMax, size / Double(Self.bigFactor)) : .infinity)
        }
    }
}
