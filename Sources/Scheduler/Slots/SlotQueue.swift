internal import Admission
package import ClusterModel
internal import Solver

/// Decides which of a node's waiting steps starts next.
///
/// - **Order.** Higher priority goes first, then a small build, then the build with fewer running steps. Equal builds
///   take turns; a long critical path gives a bounded lead (`StepEstimate`), and within a round steps from peers go
///   first. One build's steps start by the length of their critical path, then in arrival order.
/// - **Fair share.** Between priority and those rules, the tenant (`Account.tenant`) with fewer running steps goes
///   first, and equal tenants take turns. So more builds or child scopes gain a tenant nothing.
/// - **Extra slots.** A tenant may fill an idle node, but another one does not wait for that: it gets extra slots up to
///   an equal part of the slots. For a trusted tenant, untrusted steps do not count at all. A step in an extra slot takes
///   over the next regular slot that becomes free. Untrusted steps get neither spare slots nor the priority slot.
/// - **Spare slots.** A running step cannot be preempted. Instead, a small build gets a spare slot while a big build
///   has more slots than it, and any build gets one while a build of lower priority runs. A long step in a spare slot
///   takes over the next regular slot that becomes free. On a crowded node, a build that is known to be large gets no
///   spare slot.
/// - **Priority slot.** If it cannot start otherwise, a high-priority build without a running step gets one extra slot.
/// - **Memory.** A step starts only if its estimated memory fits beside that of the running steps. Other steps may
///   overtake it only if they leave room for it. No step overtakes an exclusive step. Against a tenant within an equal
///   part of the memory, the estimates of another count only up to that part. Untrusted steps count only within their
///   tenant, because the worker ends them when others need their memory. A trusted step that has waited `overtakingMax`
///   for memory goes before all of its priority, except those that leave room for it or end before it could start.
/// - **CPU.** With `lendsSlots`, trusted steps that use less than one CPU lend the rest of their slots to further steps.
///   What a step uses now counts while half of the memory is free, and otherwise its estimate.
///
/// If no step is running, a waiting step always starts. The rules for builds apply to every other `SlotGroup` too.
package struct SlotQueue: Sendable {
    /// The caller's number for a request, unique among the waiting and running steps.
    package typealias Ticket = Int

    /// The default queue limit: several times as many steps as one coordinator dispatches, so that it cannot fill all
    /// nodes.
    package static let waitingMaxDefault = 4_096
    /// A step that has run this long is likely to continue, and makes its build count as big.
    package static let longStep = Duration.seconds(3)
    /// A build that has used this much slot time counts as big.
    static let bigUse = Duration.seconds(10)
    /// A build counts as small until it has used this much slot time.
    ///
    /// After that it is small only beside a build that has used `bigFactor` times as much.
    static let smallUse = Duration.seconds(60)
    static let bigFactor = 4
    /// The interval at which the queue checks whether a build has become big.
    static let wakeInterval = Duration.seconds(1)
    /// The slot time of a build without steps is kept at least this long, because its next step may be about to arrive.
    static let usageTTL = Duration.seconds(60)

    /// A step leads by one turn per this many seconds of its critical path, up to `leadMax` turns.
    private static let secondsPerTurn = 1.0
    private static let leadMax = 256.0
    /// The number of consecutive steps of small builds that go first before a step of another build does.
    package static let smallStreakMax = 4
    /// With this many builds on a node, builds that are known to be large leave the spare slots to small ones.
    private static let crowdedBuildsMin = 3
    /// The time for which small builds and other tenants may take the memory that a step waits for.
    package static let overtakingMax = Duration.seconds(30)
    /// A step keeps at least this part of its slot, because it also uses the disk and the network.
    private static let slotShareMin = 0.25

    /// The same for a step that is measured, and so takes its slot back as soon as it works.
    private static let measuredSlotShareMin: Double = 0.1

    /// Within a priority and a tenant, the lowest rank starts first.
    private typealias Rank = (size: Int, running: Int, turn: Double, origin: Int, arrival: Int)

    struct Running: Sendable {
        var request: SlotRequest
        var since: MonotonicInstant
        var isSpare: Bool
        /// Whether the step overtook one that was waiting for memory.
        var hasOvertaken: Bool
        /// The CPUs that it uses now; nil before the first measurement.
        var cpus: Double?
    }

    private struct Tenant: Sendable {
        /// One of its accounts.
        var account: Account
        var running = 0
        var waiting = 0
        /// The value of `starts` when its last step started.
        var lastStart = 0
    }

    package let slots: Int
    package let spareSlots: Int
    private let extraSlots: Int
    private let hasPrioritySlot: Bool
    private let lendsSlots: Bool
    /// The time at which a step may start without any other event; the caller sends `woke` then.
    package private(set) var wakeAt: MonotonicInstant?

    private(set) var waiting: [Ticket: (request: SlotRequest, arrival: Int)] = [:]
    private(set) var queuedEstimates = QueuedEstimates()
    private(set) var running: [Ticket: Running] = [:]
    private var usageByGroup: [SlotGroup: BuildSlotUsage] = [:]
    private var tenants: [String: Tenant] = [:]
    private var waitingShares: FairShares
    /// The steps in extra slots, oldest first.
    private var extraTickets: [Ticket] = []
    private var starts = 0
    /// The groups with waiting steps.
    private var waitingGroups: Set<SlotGroup> = []
    private var sparesTaken = 0
    /// The step in the priority slot, which is a spare slot that does not count in `sparesTaken`.
    private var priorityTicket: Ticket?
    /// The number of consecutive steps of small builds that got a slot.
    private var smallStreak = 0
    private var arrivals = 0
    private var round = 0
    private var sweptAt: MonotonicInstant?
    private(set) var memoryBytes: Int64?
    private var untrustedMemoryBytes: Int64?
    private(set) var heldBytes: Int64 = 0
    /// The first trusted step that had a slot but not its memory, while it waits.
    private var firstBlocked: (ticket: Ticket, since: MonotonicInstant)?

    /// At most `slots + spareSlots` steps run at once, and one more with `hasPrioritySlot`; at most `waitingMax` wait.
    ///
    /// With several tenants, up to `extraSlots` trusted steps and half as many untrusted ones run in addition.
    package init(
        slots: Int, spareSlots: Int = 0, extraSlots: Int = 0, hasPrioritySlot: Bool = false, lendsSlots: Bool = false,
        waitingMax: Int = waitingMaxDefault
    ) {
        precondition(slots > 0 && spareSlots >= 0, "a queue with \(slots) slots and \(spareSlots) spare ones")
        self.slots = slots
        self.spareSlots = spareSlots
        self.hasPrioritySlot = hasPrioritySlot
        self.lendsSlots = lendsSlots
        self.extraSlots = extraSlots
        waitingShares = FairShares(capacity: waitingMax)
    }

    /// Returns the default number of spare slots: enough for the fair share of a second build.
    package static func spareSlots(beside slots: Int) -> Int { (slots + 1) / 2 }

    /// The number of running steps, including those in spare slots.
    package var runningCount: Int { running.count }
    package var waitingCount: Int { waiting.count }

    /// The regular slots, including those that the running steps lend.
    package var effectiveSlots: Int {
        guard lendsSlots else { return slots }
        // Nothing tells how much memory a step is going to need on its first run.
        let hasMemory: Bool = heldBytes <= (memoryBytes ?? .max) / 2
        // In hundredths, so that the order of the sum does not matter.
        let lent = running.reduce(0) { sum, step in
            guard !step.value.request.account.isUntrusted, !step.value.isSpare, !extraTickets.contains(step.key) else {
                return sum
            }
            let measured: Double? = hasMemory ? step.value.cpus.map { max(Self.measuredSlotShareMin, $0) } : nil
            let estimated: Double? = step.value.request.estimate?.cpus.map { max(Self.slotShareMin, $0) }
            return sum + Int(100 * (1 - min(1, measured ?? estimated ?? 1)))
        }
        return slots + (lent + 50) / 100
    }

    /// The builds of the root scope that have running steps, each once, ordered by the start of their oldest step.
    package var holders: [BuildID] { holders(in: .root) }

    /// Returns the `holders` of one scope, since whoever may read a build's log sees the ones that it names.
    package func holders(in scope: CacheScope) -> [BuildID] {
        var seen: Set<BuildID> = []
        let steps = running.filter { $0.value.request.scope == scope }.sorted {
            ($0.value.since, $0.key) < ($1.value.since, $1.key)
        }
        return steps.compactMap(\.value.request.group.build).filter { seen.insert($0).inserted }
    }

    /// Handles an event and returns the steps that start now, in order.
    package mutating func handle(_ event: Event, at now: MonotonicInstant) -> [Effect] {
        switch event {
        case .requested(let ticket, let request):
            // An exclusive step is a retry, which was admitted before.
            guard waitingShares.excess(of: 1, for: request.account) == nil || request.isExclusive else {
                return [.refuse(ticket)]
            }
            enqueue(ticket, request, at: now)
        case .left(let ticket): remove(ticket, at: now)
        case .memoryChanged(let bytes, let untrusted):
            memoryBytes = bytes
            untrustedMemoryBytes = untrusted
        case .memoryHeld(let bytes): heldBytes = bytes
        case .measured(let ticket, let cpus): running[ticket]?.cpus = cpus
        case .woke: break
        }
        var effects: [Effect] = []
        while let effect = startNext(at: now) ?? startInPrioritySlot(at: now) { effects.append(effect) }
        let mayLend =
            sparesTaken < spareSlots && waitingGroups.contains { (usageByGroup[$0]?.running ?? 0) < running.count }
        wakeAt = mayLend ? wakeAt.flatMap { $0 > now ? $0 : nil } ?? now + Self.wakeInterval : nil
        return effects
    }

    /// Returns the reason why a step waits; nil if it is not waiting.
    package func wait(of ticket: Ticket) -> SlotWait? {
        guard let request = waiting[ticket]?.request else { return nil }
        if isAtLimit(request), let steps = request.stepsMax { return .limit(steps: steps) }
        if request.isExclusive { return .emptyNode }
        if running.values.contains(where: \.request.isExclusive) { return .otherStep }
        if !fits(request) { return .memory(bytes: request.memoryBytes) }
        return hasFreeSlot ? .otherStep : .slot
    }

    /// Whether a new step would start at once in a spare or extra slot.
    package func wouldGrantSpareSlot(to request: SlotRequest, at now: MonotonicInstant) -> Bool {
        if !hasFreeSlot, qualifiesForPrioritySlot(request) { return true }
        let usage = usageByGroup[request.group] ?? BuildSlotUsage(at: now)
        guard !hasFreeSlot, usage.waiting.isEmpty else { return false }
        guard !running.values.contains(where: \.request.isExclusive) else { return false }
        if hasExtraSlot(for: request.account, request.priority) { return true }
        guard sparesTaken < spareSlots, !request.account.isUntrusted else { return false }
        return slotHolders(at: now).contains { $0.yields(to: request, of: usage, at: now) }
    }

    // MARK: Adding and removing steps

    private mutating func enqueue(_ ticket: Ticket, _ request: SlotRequest, at now: MonotonicInstant) {
        precondition(waiting[ticket] == nil && running[ticket] == nil, "ticket \(ticket) was requested twice")
        forgetIdleGroups(at: now)
        arrivals += 1
        waiting[ticket] = (request, arrivals)
        waitingShares.add(1, to: request.account)
        tenants[request.account.tenant, default: Tenant(account: request.account)].waiting += 1
        queuedEstimates.add(ticket, request)
        var usage = usageByGroup.removeValue(forKey: request.group) ?? BuildSlotUsage(at: now)
        if waitingGroups.insert(request.group).inserted { usage.turn = round + 1 }
        // Priorities can differ within a build: a step shared with a more urgent build has that build's priority.
        let last = usage.waiting.lastIndex { other in
            guard let other = waiting[other]?.request else { return true }
            return (other.priority, other.isExclusive ? 1 : 0, other.estimate?.chainSeconds ?? 0)
                >= (request.priority, request.isExclusive ? 1 : 0, request.estimate?.chainSeconds ?? 0)
        }
        usage.waiting.insert(ticket, at: last.map { $0 + 1 } ?? 0)
        usageByGroup[request.group] = usage
    }

    private mutating func remove(_ ticket: Ticket, at now: MonotonicInstant) {
        if let request = waiting.removeValue(forKey: ticket)?.request {
            let group = request.group
            waitingShares.add(-1, to: request.account)
            tenants[request.account.tenant]?.waiting -= 1
            queuedEstimates.remove(ticket)
            if firstBlocked?.ticket == ticket { firstBlocked = nil }
            if let index = usageByGroup[group]?.waiting.firstIndex(of: ticket) {
                usageByGroup[group]?.waiting.remove(at: index)
            }
            if usageByGroup[group]?.waiting.isEmpty == true { waitingGroups.remove(group) }
        } else if let step = running.removeValue(forKey: ticket) {
            usageByGroup[step.request.group]?.add(running: -1, at: now)
            tenants[step.request.account.tenant]?.running -= 1
            if extraTickets.contains(ticket) { return extraTickets.removeAll { $0 == ticket } }
            if step.isSpare { freeSpareSlot(of: ticket) } else { takeOverSlot(at: now) }
        }
    }

    /// Moves the oldest step from an extra slot, or else the oldest long one from a spare slot, to a free regular slot.
    private mutating func takeOverSlot(at now: MonotonicInstant) {
        guard extraTickets.isEmpty else { return extraTickets.removeFirst(1) }
        guard sparesTaken > 0 || priorityTicket != nil else { return }
        let long = running.filter { $0.value.isSpare && now - $0.value.since >= Self.longStep }
        guard let oldest = long.min(by: { ($0.value.since, $0.key) < ($1.value.since, $1.key) }) else { return }
        running[oldest.key]?.isSpare = false
        freeSpareSlot(of: oldest.key)
    }

    private mutating func freeSpareSlot(of ticket: Ticket) {
        if ticket == priorityTicket { priorityTicket = nil } else { sparesTaken -= 1 }
    }

    private mutating func forgetIdleGroups(at now: MonotonicInstant) {
        if let sweptAt, now - sweptAt < Self.usageTTL { return }
        sweptAt = now
        tenants = tenants.filter { $0.value.running + $0.value.waiting > 0 }
        usageByGroup = usageByGroup.filter { !$0.value.isIdle || now - $0.value.countedAt < Self.usageTTL }
    }

    // MARK: Starting steps

    private var hasFreeSlot: Bool {
        running.count - extraTickets.count - sparesTaken - (priorityTicket == nil ? 0 : 1) < effectiveSlots
    }

    private func qualifiesForPrioritySlot(_ request: SlotRequest) -> Bool {
        hasPrioritySlot && priorityTicket == nil && request.priority == .high && !request.isExclusive
            && !request.account.isUntrusted && usageByGroup[request.group]?.running ?? 0 == 0 && fits(request)
    }

    /// Starts a high-priority step, even beside an exclusive step, because that step may hang.
    private mutating func startInPrioritySlot(at now: MonotonicInstant) -> Effect? {
        guard hasPrioritySlot, priorityTicket == nil else { return nil }
        let qualified = waitingGroups.compactMap { group -> (ticket: Ticket, request: SlotRequest, arrival: Int)? in
            guard let ticket = usageByGroup[group]?.waiting.first, let (request, arrival) = waiting[ticket] else {
                return nil
            }
            return qualifiesForPrioritySlot(request) ? (ticket, request, arrival) : nil
        }
        guard let first = qualified.min(by: { $0.arrival < $1.arrival }) else { return nil }
        priorityTicket = first.ticket
        return start(first.ticket, first.request, hasOvertaken: false, at: now)
    }

    private mutating func startNext(at now: MonotonicInstant) -> Effect? {
        guard !waitingGroups.isEmpty, hasFreeSlot || sparesTaken < spareSlots || tenants.count > 1 else { return nil }
        guard !running.values.contains(where: \.request.isExclusive) else { return nil }
        var tickets = candidates(at: now)
        var starving: SlotRequest?
        if let (ticket, since) = firstBlocked, now - since >= Self.overtakingMax,
            let index = tickets.firstIndex(of: ticket), let request = waiting[ticket]?.request
        {
            tickets.remove(at: index)
            tickets.insert(ticket, at: tickets.count { waiting[$0]?.request.priority ?? .low > request.priority })
            starving = request
        }
        // The first step of each tenant that waits for memory.
        var blocked: [SlotRequest] = []
        for ticket in tickets {
            guard let request = waiting[ticket]?.request else { continue }
            guard isAlone(request.account) || (!request.isExclusive && fits(request)) else {
                if request.isExclusive { return nil }
                if firstBlocked == nil, !request.account.isUntrusted { firstBlocked = (ticket, now) }
                if !blocked.contains(where: { $0.account.tenant == request.account.tenant }) { blocked.append(request) }
                continue
            }
            var ahead = blocked.first {
                $0.account.tenant == request.account.tenant
                    || (!$0.account.isUntrusted && memoryShare(for: request) == nil)
            }
            if let starving, ticket != firstBlocked?.ticket, request.priority <= starving.priority,
                !request.account.isUntrusted
            {
                let endsInTime =
                    QueuedEstimates.seconds(request.estimate) < wait(forBytes: starving.memoryBytes, at: now)
                // A step of unknown size may not leave room.
                guard endsInTime || request.memoryBytes > 0 else { continue }
                ahead = endsInTime ? nil : starving
            }
            if let ahead, let memoryBytes {
                let passing = running.values.filter(\.hasOvertaken).map(\.request)
                guard ([ahead, request] + passing).map(\.memoryBytes).reduce(0, +) <= memoryBytes else { continue }
            }
            return start(ticket, request, hasOvertaken: ahead != nil, at: now)
        }
        return nil
    }

    private mutating func start(
        _ ticket: Ticket, _ request: SlotRequest, hasOvertaken: Bool, at now: MonotonicInstant
    ) -> Effect {
        let isExtra = ticket != priorityTicket && !hasFreeSlot && hasExtraSlot(for: request.account, request.priority)
        let isSpare = ticket == priorityTicket || (!hasFreeSlot && !isExtra)
        if isExtra { extraTickets.append(ticket) }
        remove(ticket, at: now)
        running[ticket] = Running(request: request, since: now, isSpare: isSpare, hasOvertaken: hasOvertaken)
        if isSpare, ticket != priorityTicket { sparesTaken += 1 }
        if request.estimate?.isSmall != true { smallStreak = 0 } else if !isSpare { smallStreak += 1 }
        round = max(round, usageByGroup[request.group]?.turn ?? 0)
        usageByGroup[request.group]?.turn = round + 1
        usageByGroup[request.group]?.add(running: 1, at: now)
        starts += 1
        tenants[request.account.tenant]?.running += 1
        tenants[request.account.tenant]?.lastStart = starts
        return .grant(ticket, isSpare: isSpare)
    }

    /// Returns the first waiting step of each build that may have a slot now, in rank order.
    private func candidates(at now: MonotonicInstant) -> [Ticket] {
        let slotHolders = hasFreeSlot ? nil : sparesTaken < spareSlots ? self.slotHolders(at: now) : []
        let belowShare = Set(
            tenants.filter { slotHolders != nil && $0.value.waiting > 0 && hasExtraSlot(for: $0.value.account, .high) }
                .keys)
        // Fast path: a long queue is checked every second, and usually none of its steps may have a spare slot.
        if let slotHolders, belowShare.isEmpty,
            !queuedEstimates.steps.contains(where: { step in
                slotHolders.contains { $0.mayYield(to: step.priority, step.estimate) }
            })
        {
            return []
        }
        var found: [(ticket: Ticket, share: (Int, Int, Int), rank: Rank)] = []
        found.reserveCapacity(waitingGroups.count)
        for group in waitingGroups {
            guard let usage = usageByGroup[group], let ticket = usage.waiting.first,
                let (request, arrival) = waiting[ticket], !isAtLimit(request)
            else { continue }
            let account = request.account
            if let slotHolders, !(belowShare.contains(account.tenant) && hasExtraSlot(for: account, request.priority)),
                account.isUntrusted || !slotHolders.contains(where: { $0.yields(to: request, of: usage, at: now) })
            {
                continue
            }
            let tenant = tenants[account.tenant] ?? Tenant(account: account)
            let share = (-request.priority.rawValue, tenant.running, tenant.lastStart)
            found.append((ticket, share, rank(request, of: usage, arrival: arrival)))
        }
        // Arrival numbers are unique, so the order of the set does not affect the result.
        return found.sorted { $0.share == $1.share ? $0.rank < $1.rank : $0.share < $1.share }.map(\.ticket)
    }

    private func rank(_ request: SlotRequest, of usage: BuildSlotUsage, arrival: Int) -> Rank {
        let isSmall = request.estimate?.isSmall == true
        let lead = isSmall ? 0 : min(Self.leadMax, (request.estimate?.chainSeconds ?? 0) / Self.secondsPerTurn)
        let goesFirst = isSmall == (smallStreak < Self.smallStreakMax || !hasFreeSlot)
        return (
            goesFirst ? 0 : 1, usage.running, Double(usage.turn) - lead,
            request.isFromPeer ? 0 : 1, arrival
        )
    }

    private func isAtLimit(_ request: SlotRequest) -> Bool {
        request.stepsMax.map { (usageByGroup[request.group]?.running ?? 0) >= max(1, $0) } ?? false
    }

    // MARK: Shares of tenants

    /// Returns the other tenants with running steps that an account has to share the slots with.
    private func rivals(of account: Account) -> [Tenant] {
        tenants.values.filter {
            $0.running > 0 && $0.account.tenant != account.tenant && (account.isUntrusted || !$0.account.isUntrusted)
        }
    }

    /// Whether a step may start although no regular slot is free, because other tenants hold more than their shares.
    private func hasExtraSlot(for account: Account, _ priority: BuildPriority) -> Bool {
        let (own, rivals) = (tenants[account.tenant]?.running ?? 0, rivals(of: account))
        let share = (slots + rivals.count) / (rivals.count + 1)
        guard own < share else { return false }
        let taken = extraTickets.count { running[$0]?.request.account.isUntrusted == account.isUntrusted }
        guard !account.isUntrusted else { return taken < (extraSlots + 1) / 2 }
        let counted = rivals.map { rival in
            let urgent = running.values.count {
                $0.request.priority > priority && $0.request.account.tenant == rival.account.tenant
            }
            return max(urgent, min(rival.running, share))
        }
        return taken < extraSlots && counted.reduce(own, +) < slots
    }

    /// Whether no running step counts against an account's memory.
    private func isAlone(_ account: Account) -> Bool {
        tenants.values.allSatisfy { $0.running == 0 || ($0.account.isUntrusted && $0.account.tenant != account.tenant) }
    }

    /// The estimated memory of the running steps, by tenant.
    private var reservedBytes: [String: Int64] {
        running.values.reduce(into: [:]) {
            $0[$1.request.account.tenant, default: 0] += $1.request.memoryBytes
        }
    }

    /// Returns the equal part of the memory for each trusted tenant; nil unless the request's tenant stays within it.
    private func memoryShare(for request: SlotRequest) -> Int64? {
        guard let memoryBytes, !request.account.isUntrusted else { return nil }
        let others = tenants.values.count {
            $0.running + $0.waiting > 0 && !$0.account.isUntrusted && $0.account.tenant != request.account.tenant
        }
        let share = memoryBytes / Int64(others + 1)
        return reservedBytes[request.account.tenant, default: 0] + request.memoryBytes <= share ? share : nil
    }

    /// Whether the request's estimated memory is available now.
    private func fits(_ request: SlotRequest) -> Bool {
        guard let memoryBytes else { return true }
        let (expected, reserved) = (request.memoryBytes, reservedBytes)
        let (own, share) = (reserved[request.account.tenant] ?? 0, memoryShare(for: request) ?? .max)
        let others = rivals(of: request.account).filter { !$0.account.isUntrusted }.map {
            min(reserved[$0.account.tenant] ?? 0, share)
        }
        if request.account.isUntrusted, expected + own > untrustedMemoryBytes ?? .max { return false }
        return expected + max(heldBytes, others.reduce(own, +)) <= memoryBytes
    }

    // MARK: Spare slots

    /// Returns the steps in regular slots.
    ///
    /// A build is big if it could fill the node, has a long step, or has used much slot time.
    private func slotHolders(at now: MonotonicInstant) -> [SlotHolder] {
        let isCrowded =
            waitingGroups.count >= Self.crowdedBuildsMin
            || waitingGroups.union(running.values.map(\.request.group)).count >= Self.crowdedBuildsMin
        return running.values.compactMap { step in
            guard !step.isSpare, let usage = usageByGroup[step.request.group] else { return nil }
            let used = usage.used(at: now)
            let isWide = usage.running + usage.waiting.count >= max(2, slots)
            let isBig = isWide || now - step.since >= Self.longStep || used >= Self.bigUse
            let size = max(used.inSeconds, step.request.estimate?.buildSeconds ?? 0)
            return SlotHolder(
                priority: step.request.priority, big: isBig ? (usage.running, used) : nil,
                yieldsToSecondsMax: isCrowded
                    ? max(StepEstimate.smallSecondsMax, size / Double(Self.bigFactor)) : .infinity)
        }
    }
}
