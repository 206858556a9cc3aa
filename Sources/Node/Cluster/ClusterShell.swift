package import ClusterModel
package import Gossip
package import Logging
internal import Synchronization
internal import Telemetry
package import Wire

/// A node's place in the cluster: tells the node's other parts what the membership says, and takes their word to it.
///
/// It lives on the peer links' loop thread, as the membership's own shell does.
package actor ClusterShell: ClusterMembership {
    /// What other parts of a node hear of the cluster.
    package struct Listener: Sendable {
        var changed: @Sendable (MemberChange) async -> Void
        var delivered: @Sendable ([UInt8], PeerID) async -> Void
        /// A datagram of one member to this one.
        var deliveredDirect: @Sendable ([UInt8], PeerID) async -> Void
        /// This member knows other cache maps.
        var mapRootDiffers: @Sendable (PeerID) async -> Void
        var persist: @Sendable ([MemberSnapshot]) -> Void

        package init(
            changed: @escaping @Sendable (MemberChange) async -> Void,
            delivered: @escaping @Sendable ([UInt8], PeerID) async -> Void,
            deliveredDirect: @escaping @Sendable ([UInt8], PeerID) async -> Void,
            mapRootDiffers: @escaping @Sendable (PeerID) async -> Void,
            persist: @escaping @Sendable ([MemberSnapshot]) -> Void
        ) {
            self.changed = changed
            self.delivered = delivered
            self.deliveredDirect = deliveredDirect
            self.mapRootDiffers = mapRootDiffers
            self.persist = persist
        }
    }

    /// Changes and records that may wait for the rest of the node: some minutes' worth in a cluster of hundreds.
    static let eventsMax = 65_536

    /// How long a member that has left is still shown: an autoscaler replaces many nodes a day.
    private static let leftMemberTTL = Duration.seconds(300)

    /// What the rest of the node is told, in the order in which it happened.
    enum Event: Sendable {
        case changed(MemberChange)
        case delivered([UInt8], PeerID)
        case deliveredDirect([UInt8], PeerID)
        case mapRootDiffers(PeerID)
    }

    package nonisolated let selfID: PeerID
    private let shell: MembershipShell
    private let links: PeerLinks
    private let logger: Logger
    private var listener: Listener?
    private let (events, eventFeed) = AsyncStream.makeStream(of: Event.self, bufferingPolicy: .bufferingOldest(eventsMax))
    private var causes = RateLimitedLog<Cause>()
    /// What was noticed and is shown until it is over.
    private enum WarningKind: Int { case identity, address, blocked }
    private var activeWarnings: [WarningKind: String] = [:]
    private let view = Mutex(KnownMembers())
    private let draining = Mutex(false)
    private let stalled = Mutex(StalledPeers())
    /// Peers to which no stream could be opened since `takeFailedDials`.
    private let failedDials = Mutex<Set<PeerID>>([])
    /// Another process keeps this node's identity: what the membership knew then says nothing of now.
    private var hasRelinquishedIdentity = false

    package init(selfID: PeerID, own: Member, shell: MembershipShell, links: PeerLinks, logger: Logger) {
        self.selfID = selfID
        self.shell = shell
        self.links = links
        self.logger = logger
        view.withLock { $0.update(own) }
    }

    package nonisolated var unownedExecutor: UnownedSerialExecutor { links.unownedExecutor }

    /// Starts the protocol and goes on until the task is cancelled.
    package func run(seeds: [PeerAddress], listener: Listener) async {
        self.listener = listener
        do {
            try await shell.begin(seeds: seeds) { [weak self] output in self?.assumeIsolated { $0.receive(output) } }
        } catch {
            logger.error("gossip cannot start", metadata: ["error": "\(error)"])
            return
        }
        await withTaskGroup(of: Void.self) { group in
            group.addTask { [events] in
                // One after the other: a death that overtook the return to life would leave a ghost.
                for await item in events {
                    switch item {
                    case .changed(let change): await listener.changed(change)
                    case .delivered(let bytes, let peer): await listener.delivered(bytes, peer)
                    case .deliveredDirect(let bytes, let peer): await listener.deliveredDirect(bytes, peer)
                    case .mapRootDiffers(let peer): await listener.mapRootDiffers(peer)
                    }
                }
            }
            // Ends with the links or with the task; datagrams come by their handler.
            for await _ in links.datagrams {}
            group.cancelAll()
        }
    }

    /// Says good-bye and waits until it was told; at once when that was done before.
    package func leave() async { await shell.leave() }

    /// Gossips this node's load, soon when it is of another class than before.
    package func setLoad(_ load: LoadRecord) { handle(.loadChanged(load)) }

    /// Gossips how many cache keys and bytes this node holds.
    package func setCacheSummary(_ cacheSummary: CacheSummary) { handle(.cacheSummaryChanged(cacheSummary)) }

    /// What the protocol has done and met so far.
    package var counters: GossipCounters { state.report }
    /// 0 well … 7: how much this node doubts itself.
    package var localHealth: Int { state.localHealthScore }
    /// Word of the cluster that the rest of the node had no room for.
    package private(set) var eventsDropped: UInt64 = 0
    /// Times that the wall clock was set while this node ran.
    package var clockJumps: UInt64 { shell.assumeIsolated { $0.clockJumps } }
    /// What an operator should look at now, in words.
    package var warnings: [String] {
        let flags = state.own.load.flags
        return activeWarnings.keys.sorted { $0.rawValue < $1.rawValue }.compactMap { cause in
            switch cause {
            case .address where !flags.contains(.addressMismatch): nil
            case .blocked where !flags.contains(.udpBlocked): nil
            default: activeWarnings[cause]
            }
        }
    }

    /// Tells all members whether this node takes steps of others.
    package func setDraining(_ isDraining: Bool) {
        draining.withLock { $0 = isDraining }
        handle(.draining(isDraining))
    }

    package nonisolated var isDraining: Bool { draining.withLock { $0 } }

    func publish(_ record: [UInt8], isUrgent: Bool = true) { handle(.publish(record, isUrgent: isUrgent)) }

    /// Tells all members what `change` makes of this node's own metadata; returns what `change` does.
    package func announce<Value: Sendable>(_ change: @Sendable (inout MemberMetadata) -> Value) -> Value {
        var metadata = state.own.metadata
        let value = change(&metadata)
        handle(.metadataChanged(metadata))
        return value
    }

    /// One datagram to one member, at best effort.
    package func sendDirect(_ record: [UInt8], to peer: PeerID) { handle(.sendDirect(record, to: peer)) }

    /// The most bytes that `sendDirect` takes.
    package var directBytesMax: Int { state.directBytesMax }

    /// The addresses of the seeds have changed.
    package func seedsResolved(_ addresses: [PeerAddress]) { handle(.seedsResolved(addresses)) }

    /// The root over the cache maps that this node knows.
    func setMapRoot(_ root: UInt32) { handle(.mapRootChanged(root)) }

    /// All members ever heard of, this node included, by name.
    package var allMembers: [Member] { hasRelinquishedIdentity ? [state.own] : state.members }

    /// The same without those that left long ago, with the instant that their load's age is counted to.
    package var membersNow: ([Member], MonotonicInstant) {
        let now = shell.assumeIsolated { $0.now }
        return (hasRelinquishedIdentity ? [state.own] : state.members(leftWithin: Self.leftMemberTTL, at: now), now)
    }

    /// Serves a member's push/pull.
    package func serveExchange(_ stream: any PeerStream) async throws { try await shell.serveExchange(stream) }

    private var state: Membership { shell.assumeIsolated { $0.state } }

    private func handle(_ event: Membership.Event) { shell.assumeIsolated { $0.handle(event) } }

    private func receive(_ output: MembershipShell.Output) {
        switch output {
        case .changed(let change): report(change)
        case .notice(let notice): log(notice)
        case .delivered(let bytes, let peer): enqueue(.delivered(bytes, peer))
        case .deliveredDirect(let bytes, let peer): enqueue(.deliveredDirect(bytes, peer))
        case .mapRootDiffers(let peer): enqueue(.mapRootDiffers(peer))
        case .persist(let members): listener?.persist(members)
        case .clockJumped(let step): logClockJump(step)
        }
    }

    private func report(_ change: MemberChange) {
        let member = change.member
        let before = view.withLock { known in
            defer { known.update(member) }
            return known.members[member.id]
        }
        if !member.isUp || change.kind == .restarted { stalled.withLock { _ = $0.peers.remove(member.id) } }
        if let before, before.isUp { reportStall(of: member, wasAllowed: stalls.allows(before)) }
        if change.kind != .load, change.kind != .cacheSummary {
            logger.info(
                "member \(change.kind.rawValue)",
                metadata: ["member": "\(change.member.name)", "address": "\(change.member.address)"])
        }
        enqueue(.changed(change))
    }

    // MARK: Stalled transfers

    /// The nodes whose transfers stall; `livePeers` leaves them out.
    package nonisolated var stalls: StalledPeers { stalled.withLock { $0 } }

    func changeStalls(_ change: @Sendable (inout StalledPeers) -> Void) {
        let before = stalls
        stalled.withLock { change(&$0) }
        for member in upPeers { reportStall(of: member, wasAllowed: before.allows(member)) }
    }

    /// Reports the start and the end of a stall like those of a partition, so that both sides reconcile their results.
    private func reportStall(of member: Member, wasAllowed: Bool) {
        guard member.isUp, member.id != selfID, stalls.allows(member) != wasAllowed else { return }
        enqueue(.changed(MemberChange(kind: wasAllowed ? .suspected : .returned, member: member)))
    }

    nonisolated func takeFailedDials() -> Set<PeerID> {
        failedDials.withLock { peers in
            defer { peers = [] }
            return peers
        }
    }

    func enqueue(_ item: Event) {
        guard case .dropped = eventFeed.yield(item) else { return }
        eventsDropped += 1
        log(.overload, .error, "this node is overloaded and dropped gossip events")
    }

    // MARK: Log

    /// What may happen often and is logged once a minute.
    private enum Cause: Hashable {
        case seed(PeerAddress)
        case ownSeed(PeerAddress)
        case refusal(PeerAddress)
        case stall, clock, records, malformed, identity, givenUp, address, blocked, members, overload
    }

    /// One line per cause and minute, with how many went unsaid.
    private func log(_ cause: Cause, _ level: Logger.Level, _ text: String, _ metadata: Logger.Metadata = [:]) {
        causes.log(cause, to: logger, level, text, metadata)
    }

    /// Says that a seed takes connections and ends them, as a node does that has another key; nil when it does not.
    ///
    /// A node tells a stranger nothing, so the reason is a guess.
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
            let silence = "seed \(address) does not answer; check that a node runs there with that --bind"
            log(refusal == nil ? .seed(address) : .refusal(address), .warning, "\(refusal ?? silence); retrying")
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

    package nonisolated var livePeers: [Member] { upPeers.filter(stalls.allows) }

    /// The live peers and those whose transfers stall, by id.
    package nonisolated var upPeers: [Member] {
        view.withLock { known in known.members.values.filter { $0.isUp && $0.id != selfID } }.sorted { $0.id < $1.id }
    }

    /// All members that are remembered, this node and those that are down included.
    package nonisolated var knownMembers: [Member] { view.withLock { Array($0.members.values) } }

    package nonisolated func open(
        _ service: PeerService, to peer: PeerID, priority: StreamPriority
    ) async throws -> any PeerStream {
        guard let member = view.withLock({ $0.members[peer] }), member.isUp else {
            throw PeerCallError.unknownPeer(peer)
        }
        let traceparent = BuildScope.traceparent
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

    package nonisolated func name(of peer: PeerID) -> String {
        view.withLock { $0.members[peer]?.name } ?? "\(peer)"
    }
}

/// The members that this node has heard of: all that are up, and of the others those that went down last.
///
/// Those are kept for their names in reports; nodes that live for one start only, under an identity each, would fill it
/// for good.
struct KnownMembers: Sendable {
    /// Members that are down and kept.
    static let downMax = 4_096

    private(set) var members: [PeerID: Member] = [:]
    /// When each that is down went down, as a number of its turn.
    private var downTurns: [PeerID: UInt64] = [:]
    private var turns: UInt64 = 0

    /// Takes what is known of a member now; the one that has been down for longest goes when there are too many.
    mutating func update(_ member: Member) {
        members[member.id] = member
        guard !member.isUp else {
            downTurns[member.id] = nil
            return
        }
        guard downTurns[member.id] == nil else { return }
        turns += 1
        downTurns[member.id] = turns
        guard downTurns.count > Self.downMax else { return }
        guard let oldest = downTurns.min(by: { $0.value < $1.value })?.key else { return }
        downTurns[oldest] = nil
        members[oldest] = nil
    }
}
