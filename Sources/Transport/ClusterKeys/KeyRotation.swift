package import ClusterModel

/// The state machine that keeps a node's key ring equal to those of its peers, and runs key commands.
///
/// Members exchange whole rings, which merge in any order (see `KeyRing`). An exchange starts when the local ring
/// changes, when a member's load record shows another key set, and when a peer encrypts with another key. A node that
/// was offline thus receives the changes under the key that it has. While older keys exist, dead members are dialed
/// too: they may have rotated during a partition, so that nobody can decrypt their datagrams.
///
/// It performs no I/O. The shell must deliver `.timer` no later than `.wake` requested.
package struct KeyRotation<Key: RingKey>: Sendable {
    package struct Settings: Sendable {
        /// The time for which a removed key still decrypts.
        package var graceSeconds: UInt64
        /// The time for members to apply a step, after which the command fails and names the remaining ones.
        package var propagationTimeout = Duration.seconds(30)
        /// The interval between checks while a command waits for members.
        package var pollInterval = Duration.milliseconds(100)
        /// The interval between checks otherwise.
        package var sweepInterval = Duration.seconds(2)
        package var concurrentExchangesMax = 8
        /// The time after a replacement of the ring for which links to members with the old ring may stay open.
        package var replacementTimeout: Duration = .seconds(30)
        /// The number of dead members that one sweep dials.
        package var deadPeersPerSweep = 4

        package init(graceSeconds: UInt64) { self.graceSeconds = graceSeconds }
    }

    /// A member other than this node.
    package struct Peer: Sendable {
        package var id: PeerID
        package var address: PeerAddress
        package var name: String
        /// Whether it is alive or suspect, as opposed to dead.
        package var isUp: Bool
        /// The key set in its load record; 0 until a record with one has arrived.
        package var keySet: UInt16

        package init(id: PeerID, address: PeerAddress, name: String, isUp: Bool, keySet: UInt16) {
            self.id = id
            self.address = address
            self.name = name
            self.isUp = isUp
            self.keySet = keySet
        }
    }

    /// The current monotonic and wall-clock time.
    package struct Moment: Sendable {
        package var now: MonotonicInstant
        /// Grace periods use the wall clock, so that they continue while the node is down.
        package var unixSeconds: UInt64

        package init(now: MonotonicInstant, unixSeconds: UInt64) {
            self.now = now
            self.unixSeconds = unixSeconds
        }
    }

    package enum Event: Sendable {
        /// Carries all members except this node and those that left.
        case timer([Peer])
        /// The nodes that are or were members, including this one; a key that this node retires admits only them.
        case membersKnown([PeerID])
        /// A peer encrypts with another key than this node.
        case keyMismatch(PeerID, PeerAddress)
        /// A peer sent its ring and waits for this node's.
        case exchangeRequested(token: UInt64, KeyRing<Key>)
        case exchangeAnswered(number: UInt64, KeyRing<Key>)
        /// `wasReached` means that the peer accepted the connection but refused the key.
        case exchangeFailed(number: UInt64, wasReached: Bool)
        case ordered(token: UInt64, KeyCommand<Key>)
        /// A node was removed: the only key of this ring replaces all others, without a grace period.
        case replaced(by: KeyRing<Key>)
        /// The ring of the last `.adopt` could not be persisted.
        case notPersisted
    }

    package enum Effect: Sendable {
        /// Send this ring to the peer and deliver its answer.
        case exchange(number: UInt64, with: PeerID, at: PeerAddress, KeyRing<Key>)
        case answer(token: UInt64, KeyRing<Key>)
        /// Persist the ring, then use it.
        ///
        /// In this order, a restart never falls back to older keys.
        case adopt(KeyRing<Key>, Cause)
        /// The peer at this address has this node's ring.
        case agreed(PeerAddress)
        /// The command has ended; a nil error means that all live members applied it.
        case finish(token: UInt64, KeyCommandError?)
        case wake(at: MonotonicInstant)
    }

    package enum Cause: Sendable, Hashable {
        case gracePeriodEnded
        case replaced
        case ordered(KeyStep)
        /// A peer's ring was newer.
        ///
        /// The peer is nil if it started the exchange.
        case learned(from: PeerID?)
    }

    struct Exchange: Sendable {
        var peer: PeerID
        var address: PeerAddress
        /// The number of further handshakes to try before the next sweep.
        var triesLeft: Int
    }

    /// A command in progress.
    struct Command: Sendable {
        var token: UInt64
        var step: KeyStep
        /// Nil for a command of a single step.
        var rotation: Rotation?
        var deadline: MonotonicInstant
        /// The members that have confirmed the current ring.
        var agreed: Set<PeerID> = []
    }

    struct Rotation: Sendable {
        var key: Key
        /// The keys to replace; set when the new key becomes primary.
        var replaced: [KeyFingerprint] = []
    }

    package internal(set) var ring: KeyRing<Key>
    let settings: Settings
    /// The ring that is on disk.
    var persisted: KeyRing<Key>
    var command: Command?
    private var members: [PeerID] = []
    var exchanges: [UInt64: Exchange] = [:]
    var numbers: UInt64 = 0
    var sweepAt = MonotonicInstant.zero
    var lastDeadPeerDialed: PeerID?
    private var replacementEnd: MonotonicInstant = .zero
    /// The time of the last exchange that a key mismatch triggered, by peer.
    ///
    /// Its capacity is above the size of any cluster.
    var lastRequestAt = BoundedCache<PeerID, MonotonicInstant>(capacity: 16_384)
    var effects: [Effect] = []
    /// The number of completed and failed exchanges since the start.
    package private(set) var exchangesDone: UInt64 = 0
    package private(set) var exchangesFailed: UInt64 = 0
    /// The number of peers' rings that were ignored because they would have removed all keys.
    package private(set) var ringsRefused: UInt64 = 0

    /// `ring` is the node's current and persisted ring.
    package init(ring: KeyRing<Key>, settings: Settings) {
        self.ring = ring
        persisted = ring
        self.settings = settings
    }

    /// The hash of the ring for the load record.
    package var keySet: UInt16 { UInt16(truncatingIfNeeded: ring.setHash) }

    package mutating func handle(_ event: Event, at moment: Moment) -> [Effect] {
        effects = []
        switch event {
        case .timer(let peers): timer(peers, moment)
        case .membersKnown(let known): members = known
        case .keyMismatch(let peer, let address): requestRing(peer, at: address, moment.now)
        // A ring from before the replacement may have a key that the removed node has installed, and must not get the new one.
        case .exchangeRequested(_, let theirs) where moment.now < replacementEnd && theirs.mapKey != ring.mapKey: break
        case .exchangeRequested(let token, let theirs):
            learn(theirs, from: nil, moment)
            effects.append(.answer(token: token, ring))
        case .exchangeAnswered(let number, let theirs): answered(number, theirs, moment)
        case .exchangeFailed(let number, let wasReached): failed(number, wasReached: wasReached)
        case .ordered(let token, let order): begin(order, token, moment)
        case .replaced(let fresh):
            exchanges = [:]
            replacementEnd = moment.now + settings.replacementTimeout
            finish(.overruled(by: fresh.entries[0].fingerprint))
            adopt(ring.replaced(by: fresh), .replaced)
        case .notPersisted:
            // The shell reports a failed write at once, so `persisted` is still the previous ring.
            ring = persisted
            finish(.notPersisted)
        }
        let next = command == nil ? sweepAt : min(sweepAt, moment.now + settings.pollInterval)
        effects.append(.wake(at: next))
        return effects
    }

    // MARK: The ring

    mutating func adopt(_ fresh: KeyRing<Key>, _ cause: Cause) {
        ring = fresh
        command?.agreed = []
        effects.append(.adopt(fresh, cause))
    }

    /// Records that the last adopted ring is on disk.
    package mutating func didPersist() { persisted = ring }

    private mutating func learn(_ theirs: KeyRing<Key>, from peer: PeerID?, _ moment: Moment) {
        var merged = ring
        switch merged.learn(theirs, at: moment.unixSeconds, graceSeconds: settings.graceSeconds) {
        case .changed: adopt(merged, .learned(from: peer))
        case .known: break
        case .refused: ringsRefused += 1
        }
    }

    // MARK: Exchanges

    func isExchanging(_ peer: PeerID) -> Bool { exchanges.values.contains { $0.peer == peer } }

    mutating func exchange(with peer: PeerID, at address: PeerAddress, triesLeft: Int = 0) {
        guard !isExchanging(peer) else { return }
        numbers += 1
        exchanges[numbers] = Exchange(peer: peer, address: address, triesLeft: triesLeft)
        effects.append(.exchange(number: numbers, with: peer, at: address, ring))
    }

    /// Starts at most one exchange per peer and sweep, however many mismatches its traffic shows.
    private mutating func requestRing(_ peer: PeerID, at address: PeerAddress, _ now: MonotonicInstant) {
        if let last = lastRequestAt[peer], now < last + settings.sweepInterval { return }
        lastRequestAt[peer] = now
        exchange(with: peer, at: address, triesLeft: ring.entries.count)
    }

    private mutating func answered(_ number: UInt64, _ theirs: KeyRing<Key>, _ moment: Moment) {
        guard let exchange = exchanges.removeValue(forKey: number) else { return }
        exchangesDone += 1
        learn(theirs, from: exchange.peer, moment)
        guard theirs.agrees(with: ring) else { return }
        command?.agreed.insert(exchange.peer)
        effects.append(.agreed(exchange.address))
    }

    private mutating func failed(_ number: UInt64, wasReached: Bool) {
        guard let failed = exchanges.removeValue(forKey: number) else { return }
        exchangesFailed += 1
        guard wasReached, failed.triesLeft > 0 else { return }
        // Try the next key at once: the key mismatch may be all that remains of a partition.
        exchange(with: failed.peer, at: failed.address, triesLeft: failed.triesLeft - 1)
    }

    // MARK: Sweeps

    mutating func timer(_ peers: [Peer], _ moment: Moment) {
        var fresh = ring
        if fresh.expire(at: moment.unixSeconds) { adopt(fresh, .gracePeriodEnded) }
        proceed(peers, moment)
        guard sweepAt <= moment.now else { return }
        sweepAt = moment.now + settings.sweepInterval
        let own = keySet
        // In a large cluster, the first load record of a new member takes minutes to reach everyone.
        pushRing(peers.filter { $0.isUp && $0.keySet != own && $0.keySet != 0 })
        dialDeadPeers(peers.filter { !$0.isUp }.sorted { $0.id < $1.id })
    }

    private mutating func pushRing(_ peers: [Peer]) {
        for peer in peers where exchanges.count < settings.concurrentExchangesMax {
            exchange(with: peer.id, at: peer.address, triesLeft: ring.entries.count)
        }
    }

    /// Dials dead members while the ring has more than one key.
    ///
    /// With a single key, a live member would receive this node's gossip anyway.
    private mutating func dialDeadPeers(_ away: [Peer]) {
        guard ring.entries.count > 1, !away.isEmpty else { return }
        let start = lastDeadPeerDialed.flatMap { last in away.firstIndex { $0.id > last } } ?? 0
        for offset in 0..<min(settings.deadPeersPerSweep, away.count) {
            let peer = away[(start + offset) % away.count]
            lastDeadPeerDialed = peer.id
            exchange(with: peer.id, at: peer.address, triesLeft: ring.entries.count)
        }
    }

    // MARK: Commands

    mutating func begin(_ order: KeyCommand<Key>, _ token: UInt64, _ moment: Moment) {
        guard command == nil else { return effects.append(.finish(token: token, .busy)) }
        let deadline = moment.now + settings.propagationTimeout
        var command = Command(token: token, step: .install, rotation: nil, deadline: deadline)
        switch order {
        case .install(let key): start(command) { ring throws(KeyRingError) in try ring.install(key) }
        case .use(let key):
            command.step = .use
            start(command) { ring throws(KeyRingError) in try ring.use(key) }
        case .remove(let key):
            command.step = .remove
            let grace = settings.graceSeconds
            start(command) { [members] ring throws(KeyRingError) in
                try ring.remove(key, graceSeconds: grace, now: moment.unixSeconds, members: members)
            }
        case .rotate(let fresh):
            command.rotation = Rotation(key: fresh)
            // Interrupted rotations leave keys behind, which must not block the one that removes them.
            start(command) { ring throws(KeyRingError) in try ring.install(fresh, keysMax: KeyRing<Key>.heldMax) }
        }
        if self.command != nil { sweepAt = min(sweepAt, moment.now) }
    }

    /// Applies a step to the ring and waits for the members, or fails the command.
    private mutating func start(_ command: Command, _ change: (inout KeyRing<Key>) throws(KeyRingError) -> Void) {
        var fresh = ring
        do throws(KeyRingError) {
            try change(&fresh)
        } catch {
            self.command = nil
            return effects.append(.finish(token: command.token, .ring(error)))
        }
        self.command = command
        self.command?.agreed = []
        if fresh != ring { adopt(fresh, .ordered(command.step)) }
    }

    /// Advances to the next step once every live member has shown this node's key set, in its load record or in an
    /// exchange.
    private mutating func proceed(_ peers: [Peer], _ moment: Moment) {
        guard let command else { return }
        let own = keySet
        let pending = peers.filter { $0.isUp && $0.keySet != own && !command.agreed.contains($0.id) }
        if pending.isEmpty {
            advance(command, moment)
        } else if command.deadline <= moment.now {
            finish(.notPropagated(command.step, members: pending.map(\.name).sorted()))
        } else {
            pushRing(pending)
        }
    }

    private mutating func advance(_ done: Command, _ moment: Moment) {
        guard let rotation = done.rotation, done.step != .remove else { return finish(nil) }
        var next = done
        next.deadline = moment.now + settings.propagationTimeout
        if done.step == .install {
            next.step = .use
            let fresh = rotation.key.fingerprint
            next.rotation?.replaced = ring.installed.map(\.fingerprint).filter { $0 != fresh }
            return start(next) { ring throws(KeyRingError) in try ring.use(fresh) }
        }
        let sealing = ring.entries[0].fingerprint
        guard !rotation.replaced.contains(sealing) else { return finish(.overruled(by: sealing)) }
        next.step = .remove
        let grace = settings.graceSeconds
        start(next) { [members] ring throws(KeyRingError) in
            for key in rotation.replaced where ring.entries.contains(where: { $0.fingerprint == key && !$0.isRetired })
            {
                try ring.remove(key, graceSeconds: grace, now: moment.unixSeconds, members: members)
            }
        }
    }

    private mutating func finish(_ error: KeyCommandError?) {
        guard let command else { return }
        self.command = nil
        effects.append(.finish(token: command.token, error))
    }
}
