internal import ClusterKeys
package import ClusterModel
internal import GoFormats
package import Gossip
package import Interfaces
package import Logging
package import Sodium
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks
package import Wire

extension PeerService {
    /// Exchanges key rings.
    package static let keys = Self("keys")
}

/// The shell of `KeyRotation`: it exchanges rings with peers, persists the ring and applies it to the links.
package actor KeyShell: NodeComponent {
    private typealias Rotation = KeyRotation<ClusterKey>

    private struct Exchange: Sendable {
        var number: UInt64
        var peer: PeerID
        var address: PeerAddress
        var message: [UInt8]
    }

    private static let exchangeTimeout = Duration.seconds(5)
    /// A peer whose link was made with a removed key has 15 s in all to prove that it has another key.
    private static let proofAttempts = 5
    private static let proofInterval = Duration.seconds(3)

    private let links: PeerLinks
    private let cluster: ClusterShell
    /// Nil at a node without a key file, whose keys never change.
    private var file: KeyRingFile?
    private let logger: Logger
    private let loadChanged: @Sendable () -> Void
    private let mapKeyChanged: @Sendable ([UInt8]) async -> Void
    private let origin = ContinuousClock.now
    private var rotation: Rotation
    /// The ring that the links use.
    private var used: ClusterKeyRing
    private let persisted: Mutex<ClusterKeyRing>
    /// Applies the newest ring to the links.
    private let applying = SingleFlight<NoKey, Void> { work in
        Task { await work() }
        return true
    }
    private var wakeAt = MonotonicInstant.zero
    private var sleep: Task<Void, Never>?
    private let (exchanged, exchangeFeed) = AsyncStream.makeStream(of: Exchange.self)
    private let (applied, appliedFeed) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
    private var tokens: UInt64 = 0
    /// The answers for peers' exchanges, while their event is handled.
    private var answers: [UInt64: ClusterKeyRing] = [:]
    private var isOver = false
    /// The members that get the same replacement of the ring, until it is applied to the links.
    private var retained: Set<PeerID> = []
    private var causes = RateLimitedLog<String>()
    /// The callers that wait for a command, by its token.
    private var waiting: [UInt64: CheckedContinuation<Void, any Error>] = [:]

    /// `ring` is the ring that the links use now; changes are persisted in `file`.
    package init(
        ring: ClusterKeyRing, links: PeerLinks, cluster: ClusterShell, file: KeyRingFile?, graceSeconds: UInt64,
        logger: Logger, loadChanged: @escaping @Sendable () -> Void,
        mapKeyChanged: @escaping @Sendable ([UInt8]) async -> Void
    ) {
        rotation = Rotation(ring: ring, settings: Rotation.Settings(graceSeconds: graceSeconds))
        used = ring
        persisted = Mutex(ring)
        self.links = links
        self.cluster = cluster
        self.file = file
        self.logger = logger
        self.loadChanged = loadChanged
        self.mapKeyChanged = mapKeyChanged
    }

    /// The ring that was last persisted.
    package nonisolated var ring: ClusterKeyRing { persisted.withLock { $0 } }
    /// The hash of the ring for the load record.
    package var keySet: UInt16 { rotation.keySet }
    /// The number of completed and failed ring exchanges since the start.
    package var exchanges: UInt64 { rotation.exchangesDone }
    package var exchangesFailed: UInt64 { rotation.exchangesFailed }

    package var view: [KeyView] {
        rotation.ring.entries.enumerated().map { index, entry in
            .with {
                $0.fingerprint = "\(entry.fingerprint)"
                $0.state = entry.isRetired ? "retired" : index == 0 ? "seals" : "opens"
                $0.generation = entry.generation
                $0.retiredUntil = entry.retiredUntil.map { Timestamp(seconds: Int64(clamping: $0)).rfc3339 } ?? ""
            }
        }
    }

    // MARK: Lifecycle

    package nonisolated func register(in services: inout PeerServiceRegistry) {
        services.register(.keys) { stream, _ in try await self.serve(stream) }
    }

    /// Keeps the ring equal to those of the peers until the task is cancelled.
    package func run() async {
        await withDiscardingTaskGroup { group in
            group.addTask {
                for await other in self.links.keyMismatches {
                    await self.handle(.keyMismatch(other.peer, other.address))
                }
            }
            group.addTask { await self.runTimer() }
            group.addTask { await self.closeLinksOfRemovedKeys() }
            for await exchange in exchanged { group.addTask { await self.perform(exchange) } }
        }
        isOver = true
        for (_, operators) in waiting { operators.resume(throwing: CancellationError()) }
        waiting = [:]
    }

    package func memberChanged(_ change: MemberChange) async {
        if [.joined, .restarted, .returned].contains(change.kind) { await recordMembers() }
    }

    private func runTimer() async {
        while !Task.isCancelled, file != nil {
            handle(.timer(await peers()))
            let duration = wakeAt - moment.now
            guard duration > .zero else { continue }
            let sleep = Task { _ = try? await Task.sleep(for: duration) }
            self.sleep = sleep
            await withTaskCancellationHandler {
                await sleep.value
            } onCancel: {
                sleep.cancel()
            }
        }
    }

    /// Adds the current members to the history from which a retired key gets its former members.
    private func recordMembers() async {
        let members = await cluster.allMembers
        let ids: [PeerID] = members.filter(\.isUp).map(\.id) + members.filter { !$0.isUp }.map(\.id)
        guard var stored = file else { return }
        if stored.members.record(ids) {
            file = stored
            _ = save(stored)
        }
        handle(.membersKnown(stored.members.ids))
    }

    private func closeLinksOfRemovedKeys() async {
        for await _ in applied {
            let addresses = Dictionary(await peers().map { ($0.id, $0.address) }) { first, _ in first }
            await links.closeLinksOfRemovedKeys(
                addresses: addresses, attempts: Self.proofAttempts, interval: Self.proofInterval)
        }
    }

    private func peers() async -> [Rotation.Peer] {
        await cluster.allMembers.filter { $0.id != cluster.selfID && $0.state != .left }.map {
            Rotation.Peer(
                id: $0.id, address: $0.address, name: $0.name, isUp: $0.isUp, keySet: $0.load.keySet)
        }
    }

    private var moment: Rotation.Moment {
        Rotation.Moment(
            now: MonotonicInstant(nanoseconds: (ContinuousClock.now - origin).nanoseconds),
            unixSeconds: PeerLinks.unixSeconds)
    }

    private func handle(_ event: Rotation.Event) {
        let refused = rotation.ringsRefused
        let effects = rotation.handle(event, at: moment)
        if rotation.ringsRefused > refused { logRefusal() }
        for effect in effects {
            switch effect {
            case .exchange(let number, let peer, let address, let ring):
                exchangeFeed.yield(
                    Exchange(number: number, peer: peer, address: address, message: ring.encoded()))
            case .answer(let token, let ring): answers[token] = ring
            case .adopt(let ring, let cause):
                // The remaining effects assume a ring that was not persisted.
                guard keep(ring, cause) else { return handle(.notPersisted) }
            case .agreed(let address): Task { await links.keyRingMatched(at: address) }
            case .finish(let token, let error):
                guard let requester = waiting.removeValue(forKey: token) else { break }
                if let error { requester.resume(throwing: error) } else { requester.resume() }
            case .wake(let instant):
                if instant < wakeAt { sleep?.cancel() }
                wakeAt = instant
            }
        }
    }

    // MARK: Effects

    private func save(_ file: KeyRingFile) -> Bool {
        do {
            try file.save()
            return true
        } catch {
            logger.error("cannot store the key ring", metadata: ["path": "\(file.path)", "error": "\(error)"])
            return false
        }
    }

    private func keep(_ ring: ClusterKeyRing, _ cause: Rotation.Cause) -> Bool {
        guard var changed = file else { return false }
        changed.ring = ring
        guard save(changed) else { return false }
        file = changed
        rotation.didPersist()
        persisted.withLock { $0 = ring }
        logger.notice(
            "the cluster keys changed: \(describe(cause))",
            metadata: [
                "primary": "\(ring.entries[0].fingerprint)", "installed": "\(ring.installed.count)",
                "retired": "\(ring.entries.count - ring.installed.count)",
            ])
        applying.start { await self.applyRing() }
        return true
    }

    private func logRefusal() {
        causes.log(
            "ring refused", to: logger, .warning,
            "refused a peer's key ring, which would remove all keys of this node; "
                + "find the node that makes such rings, stop it, then `peerbuild keys rotate`")
    }

    private func describe(_ cause: Rotation.Cause) -> String {
        switch cause {
        case .gracePeriodEnded: "a retired key expired"
        case .replaced: "a node was removed"
        case .ordered(let step): "an operator's \(step.rawValue) command"
        case .learned(let peer): peer.map { "node \(cluster.name(of: $0)) had newer keys" } ?? "a peer had newer keys"
        }
    }

    /// Applies the newest ring to the links and notifies the rest of the node.
    ///
    /// Only one such task runs at a time, so an older ring never overwrites a newer one.
    private func applyRing() async {
        while used != rotation.ring {
            let (fresh, before) = (rotation.ring, used)
            used = fresh
            do {
                try await links.replaceKeys(fresh, retained: exchange(&retained, with: []))
            } catch {
                logger.error("cannot apply the key ring to the peer links", metadata: ["error": "\(error)"])
            }
            appliedFeed.yield()
            if fresh.mapKey != before.mapKey { await mapKeyChanged(fresh.mapKey) }
            loadChanged()
        }
        // Before the next change of the ring, which this run would miss.
        applying.forget()
    }

    private func perform(_ exchange: Exchange) async {
        let links = links
        do {
            // Applying the ring closes the links that must not carry it.
            try await applying.current()?.value
            let timedOut = PeerCallError.timedOut(.keys, exchange.peer)
            let answer = try await withTimeout(Self.exchangeTimeout, orThrow: timedOut) {
                let stream: any PeerStream = try await openUnlessCancelled {
                    try await links.open(PeerService.keys.name, to: exchange.address, expecting: exchange.peer)
                }
                // A member that has yet to replace its ring would pass the new key on to a removed node.
                guard await links.hasProvenKey(exchange.peer) else {
                    stream.reset()
                    throw timedOut
                }
                return try await stream.exchange(exchange.message)
            }
            handle(.exchangeAnswered(number: exchange.number, try ClusterKeyRing(decoding: answer)))
        } catch {
            logger.debug("a key ring exchange failed", metadata: ["peer": "\(exchange.peer)", "error": "\(error)"])
            let wasReached = if case WireError.handshakeFailed = error { true } else { false }
            handle(.exchangeFailed(number: exchange.number, wasReached: wasReached))
        }
    }

    /// Serves a peer's exchange: merges its ring and replies with the result.
    private func serve(_ stream: any PeerStream) async throws {
        guard let message = try await stream.receive() else { return }
        let theirs = try ClusterKeyRing(decoding: message)
        tokens += 1
        let token = tokens
        handle(.exchangeRequested(token: token, theirs))
        defer { answers[token] = nil }
        // The links must accept the keys that the peer may use once it has the reply.
        try await applying.current()?.value
        // No reply if the ring could not be persisted, because a restart would forget it.
        if let ring = answers[token] { try await stream.send(ring.encoded()) }
        await stream.finish()
    }

    // MARK: Commands

    /// Whether the node has a key ring of its own, which commands can change.
    package var isChangeable: Bool { file != nil }

    /// Replaces all keys of this node with one, and closes its links except those to the `members` that get it too.
    ///
    /// `caller` is the peer that asks for it; nil for a client of this node.
    package func replace(with key: ClusterKey, members: Set<PeerID>, caller: PeerID?) async throws {
        guard file != nil else { throw KeyCommandError.ring(.noKey) }
        let before: [UInt8] = rotation.ring.mapKey
        try await applying.current()?.value
        guard rotation.ring.primary.fingerprint != key.fingerprint else { return }
        if let caller {
            // A removed node's request may have been read before another replacement closed its link.
            guard await links.hasProvenKey(caller), rotation.ring.mapKey == before else { throw KeyCommandError.busy }
        }
        retained = members
        handle(.replaced(by: ClusterKeyRing(primary: key)))
        guard rotation.ring.primary.fingerprint == key.fingerprint else {
            retained = []
            throw KeyCommandError.notPersisted
        }
        try await applying.current()?.value
    }

    /// Runs an operator's command on this node and all live members.
    package func change(_ change: KeyChange) async throws {
        let order: KeyCommand<ClusterKey>
        switch change {
        case .list: return
        case _ where file == nil: throw KeyCommandError.ring(.noKey)
        case .install(let text): order = .install(try ClusterKey(base64: text, place: "the key to install"))
        case .use(let name): order = .use(try rotation.ring.key(named: name))
        case .remove(let name): order = .remove(try rotation.ring.key(named: name))
        case .rotate(let text):
            order = .rotate(fresh: try text.map { try ClusterKey(base64: $0, place: "the new key") } ?? .generate())
        }
        await recordMembers()
        guard !isOver else { throw CancellationError() }
        tokens += 1
        let token = tokens
        try await withCheckedThrowingContinuation { requester in
            waiting[token] = requester
            handle(.ordered(token: token, order))
        }
        // The links must use the new ring before the command returns.
        try await applying.current()?.value
    }
}
