package import ClusterModel
package import Gossip
package import Logging
internal import Synchronization
internal import Tasks
internal import Telemetry
package import Wire

extension PeerService {
    /// Exchanges member tables (push/pull).
    package static let gossip = Self("gossip")
}

/// Connects the membership protocol to the rest of the node: it forwards events, logs notices and opens streams to
/// peers.
///
/// Like `MembershipShell`, it runs on the event loop of the peer links.
package actor ClusterShell: ClusterMembership {
    /// The capacity of the event queue: a few minutes' worth in a cluster of hundreds.
    static let eventsMax = 65_536

    /// The time for which a departed member is still listed; an autoscaler replaces many nodes a day.
    private static let leftMemberTTL = Duration.seconds(300)

    /// An event for the rest of the node; events are delivered in order.
    package enum Event: Sendable {
        case changed(MemberChange)
        /// A record that a member published.
        case delivered([UInt8], PeerID)
        /// A datagram that a member sent only to this node.
        case deliveredDirect([UInt8], PeerID)
        /// This member's cache maps differ from this node's.
        case mapRootDiffers(PeerID)
    }

    /// Creates the shell of the protocol with the receiver of its output.
    package typealias ShellFactory = @Sendable (@escaping @Sendable (MembershipShell.Output) -> Void) -> MembershipShell

    package nonisolated let selfID: PeerID
    private let makeShell: ShellFactory
    private lazy var shell = makeShell { [weak self] output in self?.assumeIsolated { $0.receive(output) } }
    private let links: PeerLinks
    private let logger: Logger
    private let snapshotFile: MemberSnapshotFile
    private let (events, eventFeed) = AsyncStream.makeStream(
        of: Event.self, bufferingPolicy: .bufferingOldest(eventsMax))
    private var causes = RateLimitedLog<Cause>()
    /// The conditions that `status` shows for as long as they last.
    private var activeWarnings: [Cause: String] = [:]
    private let view: Mutex<KnownMembers>
    private let started = Promise<Void>()
    private let draining = Mutex(false)
    /// The last time at which a peer left a call unanswered, for at most `missTTL`.
    private var missedAt: [PeerID: ContinuousClock.Instant] = [:]
    /// The time of the first ping since a peer was last heard.
    private var pingedAt: [PeerID: ContinuousClock.Instant] = [:]
    /// The ages of other nodes' unanswered pings, and when they were reported; for at most `reportTTL`.
    private var reportedSilences: [PeerID: (age: Duration, at: ContinuousClock.Instant)] = [:]
    /// The last time at which this process continued after it was stopped or overloaded.
    private var resumedAt: ContinuousClock.Instant?
    /// The same, for a pause of a second or more, which is about the time that gossip takes to announce a member.
    private var longPauseEnd: ContinuousClock.Instant?
    /// The peers to which a stream could not be opened since the last `takeFailedDials`.
    private let failedDials = Mutex<Set<PeerID>>([])
    /// Whether a clone kept this node's identity, which makes the member table stale.
    private var hasRelinquishedIdentity = false
    /// The nodes that an administrator has removed; gossip may still know them.
    private var removed: Set<PeerID> = []

    package init(
        own: Member, links: PeerLinks, file: MemberSnapshotFile, logger: Logger, makeShell: @escaping ShellFactory
    ) {
        selfID = own.id
        snapshotFile = file
        self.makeShell = makeShell
        self.links = links
        self.logger = logger
        var known = KnownMembers(selfID: own.id)
        known.update(own)
        view = Mutex(known)
    }

    package nonisolated var unownedExecutor: UnownedSerialExecutor { links.unownedExecutor }

    /// Runs the protocol until the task is cancelled.
    package func run(seeds: [PeerAddress], listener: @escaping @Sendable (Event) async -> Void) async {
        do {
            try await shell.begin(seeds: seeds)
        } catch {
            logger.error("gossip cannot start", metadata: ["error": "\(error)"])
            return
        }
        started.fulfil(())
        await withTaskGroup(of: Void.self) { group in
            group.addTask { [events] in
                // Strictly in order: a reordered death and return would leave a member in the wrong state.
                for await event in events { await listener(event) }
            }
            try? await shell.stopped.value
            group.cancelAll()
        }
    }

    /// Waits until `run` has started the protocol; throws `CancellationError`.
    package nonisolated func waitUntilStarted() async throws { try await started.value }

    /// Announces that this node leaves and waits until that is broadcast; returns at once if it has already left.
    package func leave() async { await shell.leave() }

    /// Passes an event to the protocol, such as a change of this node's load or a record to send.
    package func handle(_ event: Membership.Event) { shell.assumeIsolated { $0.handle(event) } }

    /// The protocol's counters since the start.
    package var counters: GossipCounters { state.report }
    /// The local health score, from 0 (healthy) to 7.
    package var localHealth: Int { state.localHealthScore }
    /// The number of events that were dropped because the queue was full.
    package private(set) var eventsDropped: UInt64 = 0
    /// The number of wall-clock jumps since the start.
    package private(set) var clockJumps: UInt64 = 0
    /// The current warnings for the operator.
    package var warnings: [String] {
        let flags = state.own.load.flags
        return [
            activeWarnings[.identity], flags.contains(.addressMismatch) ? activeWarnings[.address] : nil,
            flags.contains(.udpBlocked) ? activeWarnings[.blocked] : nil,
        ].compactMap(\.self)
    }

    /// Announces whether this node is draining.
    package func setDraining(_ isDraining: Bool) {
        draining.withLock { $0 = isDraining }
        handle(.draining(isDraining))
    }

    package nonisolated var isDraining: Bool { draining.withLock { $0 } }

    /// Applies `change` to this node's metadata, announces the result, and returns the closure's value.
    package func announce<Value: Sendable>(_ change: @Sendable (inout MemberMetadata) -> Value) -> Value {
        var metadata = state.own.metadata
        let value = change(&metadata)
        handle(.metadataChanged(metadata))
        return value
    }

    /// The maximum size of a record for `Membership.Event.sendDirect`.
    package var directBytesMax: Int { state.directBytesMax }

    /// All members in the table, including this node, sorted by ID.
    package var allMembers: [Member] { hasRelinquishedIdentity ? [state.own] : withoutRemoved(state.members) }

    /// All members except those that left long ago, and the current time for computing the age of their load.
    package var membersNow: ([Member], MonotonicInstant) {
        let now = shell.assumeIsolated { $0.now }
        return (
            hasRelinquishedIdentity
                ? [state.own] : withoutRemoved(state.members(leftWithin: Self.leftMemberTTL, at: now)), now
        )
    }

    private func withoutRemoved(_ members: [Member]) -> [Member] { members.filter { !removed.contains($0.id) } }

    /// Refuses these nodes from now on, and reports them to the rest of this node as having left.
    package func exclude(_ nodes: [PeerID]) {
        let new: Set<PeerID> = Set(nodes).subtracting(removed).subtracting([selfID])
        guard !new.isEmpty else { return }
        removed.formUnion(new)
        links.assumeIsolated { [removed] in $0.refuse(removed) }
        for member in state.members where new.contains(member.id) && member.state != .left {
            report(MemberChange(leaving: member))
        }
        snapshotFile.save(snapshotFile.load().filter { !removed.contains($0.id) })
    }

    private var state: Membership { shell.assumeIsolated { $0.membership } }

    private func receive(_ output: MembershipShell.Output) {
        switch output {
        case .event(.changed(let change)): if !removed.contains(change.member.id) { report(change) }
        case .event(let event): enqueue(event)
        case .notice(let notice): log(notice)
        case .persist(let members): snapshotFile.save(members.filter { !removed.contains($0.id) })
        case .clockJumped(let step):
            clockJumps += 1
            logClockJump(step)
        }
    }

    private func report(_ change: MemberChange) {
        let member = change.member
        let before = view.withLock { known in
            defer { known.update(member) }
            return known.members[member.id]
        }
        if !member.isUp || change.kind == .restarted, stalls.peers.contains(member.id) {
            view.withLock { _ = $0.stalls.peers.remove(member.id) }
        }
        if change.kind == .restarted { missedAt[member.id] = nil }
        if !member.isUp { pingedAt[member.id] = nil }
        if let before, before.isUp { reportStall(of: member, wasAllowed: stalls.allows(before)) }
        if change.kind != .load, change.kind != .cacheSummary {
            logger.info(
                "member \(change.kind.rawValue)",
                metadata: ["member": "\(change.member.name)", "address": "\(change.member.address)"])
        }
        enqueue(.changed(change))
    }

    // MARK: Stalled transfers

    /// The nodes whose transfers stall; `livePeers` omits them.
    package nonisolated var stalls: StalledPeers { view.withLock { $0.stalls } }

    func changeStalls(_ change: @Sendable (inout StalledPeers) -> Void) {
        let before = stalls
        view.withLock { change(&$0.stalls) }
        for member in upPeers { reportStall(of: member, wasAllowed: before.allows(member)) }
    }

    /// Reports the start and the end of a stall like those of a partition, so that both sides reconcile their results.
    private func reportStall(of member: Member, wasAllowed: Bool) {
        guard member.isUp, member.id != selfID, stalls.allows(member) != wasAllowed else { return }
        enqueue(.changed(MemberChange(kind: wasAllowed ? .suspected : .returned, member: member)))
    }

    nonisolated func takeFailedDials() -> Set<PeerID> { failedDials.withLock { exchange(&$0, with: []) } }

    func enqueue(_ item: Event) {
        guard case .dropped = eventFeed.yield(item) else { return }
        eventsDropped += 1
        log(.overload, .error, "this node is overloaded and dropped gossip events")
    }

    // MARK: Logging

    /// The causes of log lines, each of which is logged at most once a minute.
    private enum Cause: Hashable {
        case seed(PeerAddress)
        case ownSeed(PeerAddress)
        case refusal(PeerAddress)
        case stall, clock, records, malformed, identity, givenUp, address, blocked, members, overload
    }

    private func log(_ cause: Cause, _ level: Logger.Level, _ text: String, _ metadata: Logger.Metadata = [:]) {
        causes.log(cause, to: logger, level, text, metadata)
    }

    /// Explains why a seed accepts connections but refuses the link; nil if it does not.
    ///
    /// A node reveals nothing to an unauthenticated peer, so a wrong key is a guess.
    package func refusal(by seed: PeerAddress) -> String? {
        let failure = links.assumeIsolated { $0.dialFailure(at: seed) }
        if let failure, case .incompatibleVersion = failure { return "cannot join a seed: \(failure)" }
        guard case .handshakeFailed(_, let reason) = failure,
            reason != WireError.selfDialed, !reason.hasPrefix(WireError.handshakeTimedOut)
        else { return nil }
        return "seed \(seed) refuses this node: it probably has another cluster key or cluster name (\(reason)); "
            + "give both the same --cluster-key-file and --cluster-name, and --join the seed's --bind address"
    }

    private func logClockJump(_ step: Duration) {
        let seconds = (step.inSeconds * 10).rounded() / 10
        log(.clock, .warning, "the wall clock jumped by \(seconds) s; gossip uses the monotonic clock")
    }

    private func log(_ notice: GossipNotice) {
        switch notice {
        case .seedUnreachable(let address):
            if case .handshakeFailed(_, WireError.selfDialed) = links.assumeIsolated({ $0.dialFailure(at: address) }) {
                return log(.ownSeed(address), .info, "seed \(address) resolves to this node itself; retrying")
            }
            let refusal = refusal(by: address)
            let noAnswer = "seed \(address) does not answer; check that a node runs there with that --bind"
            log(refusal == nil ? .seed(address) : .refusal(address), .warning, "\(refusal ?? noAnswer); retrying")
        case .seedReached(let address, let peer): logger.info("seed \(address) answers", metadata: ["id": "\(peer)"])
        case .identityConflict(let address):
            let text =
                "\(address) uses this node's identity: its root directory is a copy; give one of the two a new root"
            activeWarnings[.identity] = text
            log(.identity, .error, text)
        case .identityRelinquished(let address):
            hasRelinquishedIdentity = true
            let text =
                "\(address) had this node's identity first: this node is a copy and has stopped gossiping; give it a new root"
            activeWarnings[.identity] = text
            log(.givenUp, .error, text)
        case .eventLoopStalled(let duration):
            resumedAt = .now
            if duration >= .seconds(1) { longPauseEnd = resumedAt }
            log(.stall, .warning, "this node was stopped or overloaded for \(duration.inSeconds) s")
        case .userRecordsDropped(let count):
            log(.records, .warning, "\(count) cache announcements were dropped: too many at once")
        case .advertisedAddressDiffers(let seen):
            let text = "members see this node at \(seen), which it does not advertise; see --advertise"
            activeWarnings[.address] = text
            log(.address, .warning, text)
        case .datagramsBlocked:
            let text = "this node's datagrams do not get through; is UDP blocked? streams are used instead"
            activeWarnings[.blocked] = text
            log(.blocked, .warning, text)
        case .tableFull(let members):
            log(
                .members, .warning,
                "cannot add a member: \(members) members are up, the maximum; divide the cluster")
        case .malformed(let address, let error):
            log(
                .malformed, .warning, "dropped malformed gossip",
                ["from": "\(address.map(\.description) ?? "-")", "error": "\(error)"])
        }
    }

    // MARK: PeerDialer

    package nonisolated var livePeers: [Member] { view.withLock { $0.live.members } }

    package nonisolated var livePeerIDs: [PeerID] { view.withLock { $0.live.ids } }

    package nonisolated func livePeer(_ peer: PeerID) -> Member? { view.withLock { $0.live[peer] } }

    /// The live peers and those whose transfers stall, sorted by ID.
    package nonisolated var upPeers: [Member] { view.withLock { $0.up.members } }

    /// All remembered members, including this node and those that are down.
    package nonisolated var knownMembers: [Member] { view.withLock { Array($0.members.values) } }

    package nonisolated func open(
        _ service: PeerService, to peer: PeerID, priority: StreamPriority
    ) async throws -> any PeerStream {
        guard let member = view.withLock({ $0.members[peer] }), member.isUp else {
            throw PeerCallError.unknownPeer(peer)
        }
        let traceparent = BuildTraceContext.traceparent
        return try await openUnlessCancelled { [self, links] in
            do {
                return try await links.open(
                    service.name, to: member.address, expecting: peer, priority: priority, traceparent: traceparent)
            } catch let error as WireError {
                failedDials.withLock { _ = $0.insert(peer) }
                throw error
            }
        }
    }

    package nonisolated func linked(among peers: [PeerID]) async -> [PeerID] { await links.linked(among: peers) }

    package nonisolated func name(of peer: PeerID) -> String {
        view.withLock { $0.members[peer]?.name } ?? "\(peer)"
    }

    package nonisolated func zone(of peer: PeerID) -> String? { view.withLock { $0.members[peer]?.labels["zone"] } }
}

/// Detects frozen peers for the calls that wait for them, sooner than the failure detector does.
extension ClusterShell {
    /// The time for which a call waits before its peer is pinged, and between pings; most calls end sooner.
    private static let pingDelay = Duration.milliseconds(200)
    /// Silence is counted in these steps, so that a pause or overload of this node does not count as the peer's.
    private static let silenceStep = Duration.milliseconds(100)
    /// The time after a missed answer for which a peer is doubted; by then, gossip reports a frozen one as suspect.
    private static let doubtDuration = Duration.seconds(5)
    /// The time for which another node's unanswered ping counts: enough for a step to claim its key.
    private static let reportTTL = Duration.seconds(1)
    /// Longer than any command that names the peers which did not answer.
    private static let missTTL = Duration.seconds(120)
    /// The time after a pause in which this node reads what its peers have sent meanwhile.
    private static let resumeDelay = Duration.milliseconds(250)

    package nonisolated func whileResponsive<Value: Sendable>(
        _ peer: PeerID, timeout: Duration, _ body: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        do {
            return try await withThrowingTaskGroup(of: Value?.self) { group in
                defer { group.cancelAll() }
                group.addTask { .some(try await body()) }
                group.addTask {
                    try? await self.waitUntilSilent(peer, for: timeout)
                    return nil
                }
                if case .some(.some(let value)) = try await group.next() { return value }
                group.cancelAll()
                // The value may be a claim or a slot, which the caller must get in order to release it.
                if case .success(.some(let value))? = await group.nextResult() { return value }
                try Task.checkCancellation()
                throw PeerCallError.silent
            }
        } catch {
            switch error {
            case PeerCallError.timedOut, WireError.unreachable, WireError.handshakeFailed, WireError.linkBroken:
                await recordMiss(of: peer)
            default: break
            }
            throw error
        }
    }

    /// Returns the names of the peers that have left a call of `whileResponsive` unanswered since `start`.
    package func unansweredPeers(since start: ContinuousClock.Instant) -> [String] {
        missedAt.filter { $0.value >= start }.map { name(of: $0.key) }.sorted()
    }

    package func silentPeers() async -> [PeerID: Duration] {
        pingedAt = pingedAt.filter { isUnanswered($0.key, since: $0.value) }
        return pingedAt.mapValues { .now - $0 }
    }

    package func addSilentPeers(_ ages: [PeerID: Duration]) async {
        reportedSilences = reportedSilences.filter { .now - $0.value.at < Self.reportTTL }
        for (peer, age) in ages where livePeer(peer) != nil { reportedSilences[peer] = (age, .now) }
    }

    package func hasJustResumed() async -> Bool { longPauseEnd.map { .now - $0 < Self.doubtDuration } ?? false }

    /// Waits briefly if this process has just continued after a pause.
    package func waitAfterPause() async {
        guard let end = resumedAt?.advanced(by: Self.resumeDelay), end > .now else { return }
        // A member that is listed as dead may have granted claims too.
        guard view.withLock({ $0.members.keys.contains { $0 != selfID } }) else { return }
        try? await Task.sleep(until: end, clock: .continuous)
    }

    private func waitUntilSilent(_ peer: PeerID, for timeout: Duration) async throws {
        if !isDoubted(peer), reportedSilence(of: peer) == nil { try await Task.sleep(for: Self.pingDelay) }
        while try await answersPing(peer, within: timeout) { try await Task.sleep(for: Self.pingDelay) }
        recordMiss(of: peer)
    }

    /// A handshake that completes in time counts as an answer.
    private func answersPing(_ peer: PeerID, within timeout: Duration) async throws -> Bool {
        let start = ContinuousClock.now
        if pingedAt[peer].map({ isUnanswered(peer, since: $0) }) != true { pingedAt[peer] = start }
        let remaining = max(timeout / 5, timeout - (reportedSilence(of: peer) ?? .zero))
        await links.ping(peer)
        var waited = Duration.zero
        while waited < (isDoubted(peer) ? timeout / 5 : remaining) {
            try await Task.sleep(for: Self.silenceStep)
            waited += Self.silenceStep
            if hasHeard(from: peer, since: start) { return true }
        }
        // If this process was paused in the last step, the answer is read in the next turn of the event loop.
        try await Task.sleep(for: .milliseconds(5))
        return hasHeard(from: peer, since: start)
    }

    private func isUnanswered(_ peer: PeerID, since ping: ContinuousClock.Instant) -> Bool {
        .now - ping < Self.doubtDuration && !hasHeard(from: peer, since: ping)
    }

    /// Returns the age of another node's unanswered ping, unless this node has heard from the peer since.
    private func reportedSilence(of peer: PeerID) -> Duration? {
        guard let (age, time) = reportedSilences[peer], .now - time < Self.reportTTL else { return nil }
        return hasHeard(from: peer, since: time - age) ? nil : age
    }

    private func isDoubted(_ peer: PeerID) -> Bool {
        if livePeer(peer)?.state == .suspect { return true }
        guard let missed = missedAt[peer], .now - missed < Self.doubtDuration else { return false }
        return !hasHeard(from: peer, since: missed)
    }

    private func hasHeard(from peer: PeerID, since start: ContinuousClock.Instant) -> Bool {
        links.assumeIsolated { $0.hasHeard(from: peer, since: start) }
    }

    private func recordMiss(of peer: PeerID) {
        let now = ContinuousClock.now
        if missedAt[peer] == nil { missedAt = missedAt.filter { now - $0.value < Self.missTTL } }
        missedAt[peer] = now
    }
}

extension ClusterShell: NodeComponent {
    package nonisolated func register(in services: inout PeerServiceRegistry) {
        services.register(.gossip) { stream, _ in try await self.shell.serveExchange(stream) }
    }

    package func stop(leaving: Bool) async { if leaving { await leave() } }
}
