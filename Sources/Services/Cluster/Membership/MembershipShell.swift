package import ClusterModel
package import Gossip
package import Logging
internal import Tasks
internal import UVLoop
package import Wire

/// The shell of the membership protocol: it feeds it datagrams, timers and streams, and performs its effects.
///
/// It runs on the event loop of the peer links, so a datagram is handled and answered without another thread.
package actor MembershipShell {
    /// An output of the protocol for the rest of the node.
    package enum Output: Sendable {
        case event(ClusterShell.Event)
        case notice(GossipNotice)
        case persist([MemberSnapshot])
        /// The wall clock jumped by this amount, which is negative for a jump back.
        case clockJumped(Duration)
    }

    /// The timeout of an exchange, so that a stalled member cannot hold it open.
    private static let exchangeTimeout = Duration.seconds(10)
    /// The delay before retrying a boot ID that could not be persisted.
    private static let bootIDRetryDelay = Duration.seconds(10)

    private let links: PeerLinks
    private let logger: Logger
    private let jobs: TaskRegistry
    /// The origin of the protocol's monotonic time.
    private let origin: ContinuousClock.Instant
    /// The time since 1970, which may jump.
    private let wallClock: @Sendable () -> Duration
    /// Resolves the seeds to their current addresses.
    private let lookUpSeeds: @Sendable () async -> [PeerAddress]
    /// Persists and returns a boot ID that is higher than the argument and than all earlier ones.
    private let nextBootID: @Sendable (UInt64) throws -> UInt64
    /// The current state of the protocol.
    private(set) var membership: Membership
    /// Called on the event loop's thread.
    private let output: @Sendable (Output) -> Void
    /// Fires `woke`; nil before `begin` and after the links have stopped.
    private var timer: LoopTimer?
    /// Fulfilled when the links have stopped.
    nonisolated let stopped = Promise<Void>()
    /// The time of the protocol's outstanding wake.
    private var wakeAt: MonotonicInstant?
    private var jumpDetector = ClockJumpDetector()
    private var restore = SnapshotRestoreDetector()
    /// Counts while the machine runs, unlike `ContinuousClock`.
    private let awakeSince = SuspendingClock.now
    private var hasLeft = false
    private var leaving: [CheckedContinuation<Void, Never>] = []

    package nonisolated var unownedExecutor: UnownedSerialExecutor { links.unownedExecutor }

    package init(
        membership: Membership, links: PeerLinks, jobs: TaskRegistry, logger: Logger, origin: ContinuousClock.Instant,
        wallClock: @escaping @Sendable () -> Duration, lookUpSeeds: @escaping @Sendable () async -> [PeerAddress],
        nextBootID: @escaping @Sendable (UInt64) throws -> UInt64, output: @escaping @Sendable (Output) -> Void
    ) {
        self.membership = membership
        self.links = links
        self.jobs = jobs
        self.logger = logger
        self.origin = origin
        self.wallClock = wallClock
        self.lookUpSeeds = lookUpSeeds
        self.nextBootID = nextBootID
        self.output = output
    }

    /// The system's wall clock, as the time since 1970.
    package static var systemWallClock: Duration { .nanoseconds(SystemClock().unixNanoseconds) }

    /// The protocol's current time.
    package var now: MonotonicInstant { .zero + origin.duration(to: .now) }

    // MARK: Lifecycle

    /// Starts the protocol, which runs until the links stop.
    package func begin(seeds: [PeerAddress]) throws {
        timer = try LoopTimer(loop: links.loop) { [weak self] in self?.assumeIsolated { $0.woke() } }
        let receive: @Sendable () async -> Void = { await self.receiveDatagrams() }
        links.assumeIsolated { $0.startTask(staysOnLoop: true, receive) }
        readWallClock()
        handle(.join(seeds: seeds))
    }

    /// Announces that this node leaves and waits until that is broadcast; returns at once if it has already left.
    package func leave() async {
        guard !hasLeft else { return }
        await withCheckedContinuation { continuation in
            leaving.append(continuation)
            handle(.leave)
        }
    }

    // MARK: Events

    package func handle(_ event: Membership.Event) {
        for effect in membership.handle(event, at: now) { apply(effect) }
    }

    private func apply(_ effect: Membership.Effect) {
        switch effect {
        case .send(let bytes, let address): send(bytes, to: address)
        case .wake(let instant): wake(at: instant)
        case .lookUpSeeds: jobs.start { await self.handle(.seedsResolved(self.lookUpSeeds())) }
        case .connect(let token, let address, _, let within): connect(token, address, within)
        case .exchange(let id, let address, let peer, let message):
            jobs.start { await self.exchange(id, address, peer, message) }
        case .answerExchange: break
        case .report(let change): report(change)
        case .notice(let notice): forward(notice)
        case .deliver(let bytes, let peer): output(.event(.delivered(bytes, peer)))
        case .deliverDirect(let bytes, let peer): output(.event(.deliveredDirect(bytes, peer)))
        case .mapRootDiffers(let peer): output(.event(.mapRootDiffers(peer)))
        case .persist(let members): output(.persist(members))
        case .bootIDNeeded(let above):
            jobs.start {
                await self.advanceBootID(
                    above: above, "this node reclaims its identity from a copy of its root directory")
            }
        case .leaveFinished:
            hasLeft = true
            for continuation in leaving { continuation.resume() }
            leaving = []
        }
    }

    private func receiveDatagrams() async {
        while let next = await links.datagrams.next() {
            handle(.datagram(next.bytes, from: next.source, sender: next.sender, bootID: next.senderBootID))
        }
        timer = nil
        stopped.fulfil(())
    }

    private func send(_ bytes: [UInt8], to address: PeerAddress) {
        do {
            if try links.assumeIsolated({ try $0.sendDatagram(bytes, to: address) }) { return }
        } catch {
            logger.debug("cannot send a datagram", metadata: ["to": "\(address)", "error": "\(error)"])
        }
        // Deferred, because the effects of another event are being performed.
        jobs.start { await self.handle(.sendFailed(to: address)) }
    }

    private func report(_ change: MemberChange) {
        let member = change.member
        links.assumeIsolated { links in
            guard member.id != links.peerID else { return }
            if member.isUp {
                links.know(member.id, bootID: member.bootID, at: member.address)
            } else if change.kind == .died {
                links.giveUp(member.id, at: member.address)
            }
        }
        output(.event(.changed(change)))
    }

    private func forward(_ notice: GossipNotice) {
        output(.notice(notice))
        guard case .identityRelinquished = notice else { return }
        // Peers treat the clone as this node, so this process must stop using them.
        for member in membership.members where member.isUp && member.id != links.peerID {
            links.assumeIsolated { $0.giveUp(member.id, at: member.address) }
            output(.event(.changed(MemberChange(leaving: member))))
        }
    }

    /// Switches to a higher boot ID, as after a restart; `reason` is logged.
    private func advanceBootID(above: UInt64, _ reason: String) async {
        while !Task.isCancelled {
            do {
                return resume(under: try nextBootID(above), reason)
            } catch {
                logger.error("cannot store a higher boot ID; retrying", metadata: ["error": "\(error)"])
            }
            try? await Task.sleep(for: Self.bootIDRetryDelay)
        }
    }

    private func resume(under bootID: UInt64, _ reason: String) {
        // The links must use the new boot ID before the protocol announces it.
        links.assumeIsolated { $0.advanceBootID(bootID) }
        handle(.bootIDAdvanced(bootID))
        logger.notice("\(reason)", metadata: ["boot": "\(bootID)"])
    }

    /// Probes a member that does not answer datagrams over TCP.
    ///
    /// The protocol learns of an accepted connection at once, and without a task. On an overloaded node, a later report
    /// could miss the end of the probe, and a member that is only slow would get the short timeout of a lost machine.
    private func connect(_ token: UInt64, _ address: PeerAddress, _ within: Duration) {
        let report: @Sendable (TCPProbeResult) -> Void = { [weak self] result in
            self?.assumeIsolated { $0.handle(.connectFinished(token: token, result)) }
        }
        // A probe that cannot start is no evidence.
        _ = links.assumeIsolated {
            $0.startProbe(at: address, within: within, connected: { report(.accepted) }, finished: report)
        }
    }

    // MARK: Time

    /// Sets the protocol's single timer.
    ///
    /// The loop's timers cost no system call, but a needless firing wakes a CPU.
    private func wake(at instant: MonotonicInstant) {
        wakeAt = instant
        do {
            // The loop counts whole milliseconds, so one is added to avoid firing early.
            try timer?.start(after: max(.zero, instant - now) + .milliseconds(1))
        } catch {
            logger.debug("cannot start the gossip timer", metadata: ["error": "\(error)"])
        }
    }

    private func woke() {
        readWallClock()
        guard let wakeAt else { return }
        // The loop's time does not advance within an iteration, so a timer that was set late in one may fire early.
        guard wakeAt <= now else { return wake(at: wakeAt) }
        self.wakeAt = nil
        handle(.timer)
    }

    /// Passes wall-clock changes to the protocol, by which all nodes number the periods alike.
    private func readWallClock() {
        let awake = awakeSince.duration(to: SuspendingClock.now)
        if let gap = restore.read(wallClock(), awake: awake) { advanceBootIDAfterRestore(after: gap) }
        guard let change = jumpDetector.read(wallClock(), at: now) else { return }
        handle(.wallClockRead(offset: change.offset))
        if let jump = change.jump { output(.clockJumped(jump)) }
    }

    /// Closes all links and switches to a new boot ID, because a restored process repeats the counters of both.
    private func advanceBootIDAfterRestore(after gap: Duration) {
        // At once: storing the boot ID can take long, or fail.
        links.assumeIsolated { $0.closeAllLinks(reason: "this machine may have been restored from a snapshot") }
        guard !hasLeft, leaving.isEmpty else { return }
        let (bootID, seconds) = (membership.own.bootID, gap.components.seconds)
        jobs.start {
            await self.advanceBootID(
                above: bootID,
                "the wall clock is \(seconds) s ahead of this machine's running time, as after a restored snapshot: "
                    + "this node switches to a new boot ID")
        }
    }

    // MARK: Exchanges

    private func exchange(
        _ id: Membership.ExchangeID, _ address: PeerAddress, _ peer: PeerID?, _ message: [UInt8]
    ) async {
        do {
            // A seed may be a load balancer, which routes each new connection to another node.
            if peer == nil { await links.redialNext(address) }
            let stream = try await links.open(PeerService.gossip.name, to: address, expecting: peer)
            let answer = try await withTimeout(Self.exchangeTimeout) { try await stream.exchange(message) }
            handle(answer.map { .exchangeAnswered(id, $0) } ?? .exchangeFailed(id))
        } catch {
            logger.debug(
                "a state exchange with a member failed", metadata: ["address": "\(address)", "error": "\(error)"])
            handle(.exchangeFailed(id))
        }
    }

    /// Serves a member's push/pull.
    package func serveExchange(_ stream: any PeerStream) async throws {
        guard let message = try await stream.receive() else { return }
        var answer: [UInt8]?
        for effect in membership.handle(.exchangeRequested(token: 0, message), at: now) {
            if case .answerExchange(_, let bytes) = effect { answer = bytes } else { apply(effect) }
        }
        guard let answer else { return stream.reset() }
        try await stream.send(answer)
        await stream.finish()
    }
}
