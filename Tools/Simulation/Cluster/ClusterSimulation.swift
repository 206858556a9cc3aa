package import ClusterKeys
package import ClusterModel
package import Gossip

/// Runs many `Membership` state machines in one thread on a virtual clock.
///
/// The same seed and calls give the same trace.
///
/// Node i is named `n`i, and its address is 10.0.0.1 with port 1000 + i.
package struct ClusterSimulation: Sendable {
    /// One simulated node.
    package struct Node: Sendable {
        package internal(set) var membership: Membership
        package internal(set) var isRunning = true
        /// Nothing at this address answers, not even a kernel.
        package internal(set) var isHostDown = false
        /// Whether the kernel is paused along with the process.
        package internal(set) var isFrozen = false
        package internal(set) var left = false
        package internal(set) var crashedAt: MonotonicInstant?
        /// The time at which a paused process resumes.
        package internal(set) var pausedUntil: MonotonicInstant?
        /// The addresses to which its seeds resolve.
        package internal(set) var seeds: [PeerAddress] = []
        package internal(set) var snapshot: [MemberSnapshot] = []
        /// Its boot id.
        package internal(set) var boots: UInt64
        /// Numbers the processes that ran at this address, so that events for an earlier one are dropped.
        var process: UInt64 = 0
        package internal(set) var startedAt: MonotonicInstant
        /// The bytes sent, including the seal, UDP and IP headers and an allowance for TCP.
        package internal(set) var wireBytes = 0
        package internal(set) var bytesSent = 0
        package internal(set) var datagramsSent = 0
        package internal(set) var largestDatagram = 0
        package internal(set) var notices: [GossipNotice] = []
        /// Its own index, or that of the node of which it is a clone.
        package internal(set) var identity: Int
        /// Unix time minus its monotonic clock.
        var wallClockOffset = Duration.zero
        /// Whether it has left the cluster because another process has its identity.
        package internal(set) var hasGivenUp = false
        /// Its monotonic clock.
        package internal(set) var clock = SimulatedClock()
        /// The number of new boot ids that it took because another process has its identity.
        package internal(set) var renewals = 0
        /// Numbers the timers, so that a replaced one is ignored.
        var wakes: UInt64 = 0
        /// The events that arrived while it was paused.
        var backlog: [Membership.Event] = []
        var hasDueTimer = false
        /// Nil in a cluster whose keys are not simulated.
        package internal(set) var keys: SimulatedKeys?
    }

    /// A membership change that one node reported.
    package struct Observation: Sendable {
        package var at: MonotonicInstant
        package var observer: Int
        package var change: MemberChange
    }

    /// One user record that arrived.
    package struct Delivery: Sendable {
        package var at: MonotonicInstant
        package var node: Int
        package var from: PeerID
        package var bytes: [UInt8]
    }

    /// A notification from a node's membership to the layer above it.
    package struct Upcall: Sendable {
        package enum Kind: Sendable {
            case delivered([UInt8], from: PeerID)
            case direct([UInt8], from: PeerID)
            case mapRootDiffers(PeerID)
            case changed(MemberChange)
        }

        package var node: Int
        package var kind: Kind
    }

    package struct FalseDeath: Sendable {
        package var at: MonotonicInstant
        package var observer: Int
        package var subject: Int
    }

    enum ScheduledEvent: Sendable {
        case event(Membership.Event, node: Int, process: UInt64)
        case wake(node: Int, number: UInt64, process: UInt64)
        case request(requester: Int, Membership.ExchangeID, to: Int?, [UInt8], process: UInt64)
        case resume(node: Int)
        /// A datagram sealed with `key`.
        case sealed(Membership.Event, key: KeyFingerprint, from: Int, node: Int, process: UInt64)
        case keys(KeyEvent, node: Int, process: UInt64)
    }

    /// A stream that cannot be opened fails after this long.
    static let connectTimeout: Duration = .seconds(1)

    package internal(set) var now = MonotonicInstant(nanoseconds: 1_000_000_000_000)
    package var network: SimulatedNetwork
    package internal(set) var nodes: [Node] = []
    package internal(set) var observations: [Observation] = []
    package internal(set) var deliveries: [Delivery] = []
    /// Whether upcalls are queued for a layer above, which must take them.
    package var keepsUpcalls = false
    var upcalls: [Upcall] = []
    /// Descriptions of members that were declared dead while they were running and reachable from the observer.
    package internal(set) var falseDeaths: [String] = []
    /// The same deaths, for a checker.
    package internal(set) var falseDeathPairs: [FalseDeath] = []
    /// The invariant violations that were detected as they happened.
    package internal(set) var violations: [String] = []
    var order = OrderChecker()
    /// Disabled in large runs, where millions of observations would fill the memory.
    package var keepsObservations = true
    package let configuration: GossipConfiguration
    var heap = EventHeap<ScheduledEvent>()
    var random: SplitMix64
    var trace = TraceHash()
    /// The requesters that wait for the reply to an exchange, by token.
    var pending: [UInt64: (requester: Int, id: Membership.ExchangeID, process: UInt64)] = [:]
    var tokens: UInt64 = 0
    /// If set, nodes have keys and can rotate them.
    ///
    /// Set it before the first node starts.
    package var keySettings: KeyRotation<SimulatedKey>.Settings? {
        didSet { keyChecker.graceSeconds = keySettings?.graceSeconds ?? 0 }
    }
    package internal(set) var keyChecker = KeyChecker()
    /// The number of keys generated by rotations.
    var keysMade: UInt64 = 0
    /// The rings that nodes are about to reply with, by request token.
    var keyAnswers: [UInt64: KeyRing<SimulatedKey>] = [:]
    /// The number of consecutive events at the current instant.
    var eventsAtInstant = 0
    /// More events than the largest simulated cluster has in one instant; reaching it indicates a livelock.
    static let eventsPerInstantMax = 1_000_000

    package init(seed: UInt64, configuration: GossipConfiguration = GossipConfiguration()) {
        random = SplitMix64(seed: seed)
        network = SimulatedNetwork(seed: SplitMix64.mix(seed ^ 0x4E45_5457_4F52_4B00))
        self.configuration = configuration
    }

    package var traceHash: UInt64 { trace.value }

    /// The number of events that a paused process finds when it resumes, like a socket's receive buffer.
    static let backlogMax = 256

    package static func address(of node: Int) -> PeerAddress {
        PeerAddress(host: "10.0.0.1", port: UInt16(1_000 + node))
    }

    package static func id(of node: Int) -> PeerID { PeerID(rawValue: SplitMix64.mix(UInt64(node) + 1)) }

    // MARK: Script

    /// UDP and IPv4 header.
    static let headerBytes = 28
    /// A connection costs three segments to open and three to close.
    static let connectionBytes = 6 * 40

    /// Starts a cluster that has already formed: every node knows all others.
    package mutating func startFormed(_ count: Int) throws(GossipConfigurationError) {
        let sharedTable = SharedMemberTable(
            (0..<count).map { (id: Self.id(of: $0), bootID: 1, metadata: Self.metadata(of: $0)) }, at: now)
        for index in 0..<count {
            nodes.append(
                Node(
                    membership: try membership(of: index, as: index, boot: 1, remembered: [], sharedTable: sharedTable),
                    boots: 1,
                    startedAt: now, identity: index))
            startKeys(of: index)
            nodes[index].seeds = [Self.address(of: index == 0 ? 1 : 0)]
            handle(.join(seeds: nodes[index].seeds), by: index)
        }
    }

    static func metadata(of index: Int) -> MemberMetadata {
        MemberMetadata(
            name: "n\(index)", address: address(of: index), platforms: ["linux/amd64"], version: "1", slots: 4)
    }

    /// Starts a new node that joins through `seeds`; returns its index.
    package mutating func start(seeds: [Int]) throws(GossipConfigurationError) -> Int {
        let index = nodes.count
        nodes.append(
            Node(
                membership: try membership(of: index, as: index, boot: 1, remembered: []), boots: 1, startedAt: now,
                identity: index))
        startKeys(of: index)
        nodes[index].seeds = seeds.map(Self.address)
        handle(.join(seeds: seeds.map(Self.address)), by: index)
        return index
    }

    /// Starts a clone of a node at another address, with the same identity and member snapshot, and returns its index.
    ///
    /// The clone has the next boot id, as from a copied root directory, or the same one, as from a copied machine.
    package mutating func startClone(of original: Int, hasSameBoot: Bool) throws(GossipConfigurationError) -> Int {
        let index = nodes.count
        let identity = nodes[original].identity
        let boot = hasSameBoot ? nodes[original].boots : advanceBootID(of: identity)
        let snapshot = nodes[original].snapshot
        nodes.append(
            Node(
                membership: try membership(of: index, as: identity, boot: boot, remembered: snapshot), boots: boot,
                startedAt: now, identity: identity))
        startKeys(of: index, kept: nodes[original].keys?.kept)
        nodes[index].seeds = nodes[original].seeds
        handle(.join(seeds: nodes[index].seeds), by: index)
        return index
    }

    /// Returns the next boot id of an identity.
    ///
    /// In the product, its time and random bits make it differ from those of clones.
    func advanceBootID(of identity: Int) -> UInt64 {
        nodes.filter { $0.identity == identity }.reduce(0) { max($0, $1.boots) } + 1
    }

    /// Restarts a stopped node with a higher boot id, optionally with its member snapshot.
    package mutating func restart(
        _ index: Int, seeds: [Int], withSnapshot: Bool = true
    ) throws(GossipConfigurationError) {
        let boot = advanceBootID(of: nodes[index].identity)
        let snapshot = withSnapshot ? nodes[index].snapshot : []
        nodes[index].membership = try membership(
            of: index, as: nodes[index].identity, boot: boot, remembered: snapshot)
        nodes[index].startedAt = now
        nodes[index].isHostDown = false
        nodes[index].isFrozen = false
        nodes[index].left = false
        nodes[index].crashedAt = nil
        nodes[index].boots = boot
        nodes[index].process += 1
        nodes[index].isRunning = true
        nodes[index].pausedUntil = nil
        nodes[index].backlog = []
        nodes[index].hasDueTimer = false
        startKeys(of: index, kept: nodes[index].keys?.kept)
        nodes[index].seeds = seeds.map(Self.address)
        handle(.join(seeds: seeds.map(Self.address)), by: index)
    }

    /// Stops a node without notice: its process, as SIGKILL does, or its whole host, as a power cut does.
    package mutating func crash(_ index: Int, isHostDown: Bool = false) {
        nodes[index].isRunning = false
        nodes[index].isHostDown = isHostDown
        nodes[index].crashedAt = now
    }

    /// Pauses a node's process, as SIGSTOP does; arriving events are queued.
    ///
    /// With `isFrozen`, its kernel is paused too.
    package mutating func pause(_ index: Int, for duration: Duration, isFrozen: Bool = false) {
        nodes[index].pausedUntil = now + duration
        nodes[index].isFrozen = isFrozen
        heap.plan(.resume(node: index), at: now + duration)
    }

    /// Lets a node's monotonic clock run at another rate.
    package mutating func setClockRate(_ rate: Double, of index: Int) {
        nodes[index].clock.setRate(rate, at: now)
        // Its pending timer now fires at another simulated time.
        handle(.timer, by: index)
    }

    /// Sets a node's wall clock forward or back.
    package mutating func jumpWallClock(of index: Int, by jump: Duration) {
        nodes[index].wallClockOffset += jump
        keyChecker.clockJumped(of: index, by: UInt64(abs(jump.inSeconds).rounded(.up)))
        handle(.wallClockRead(offset: nodes[index].wallClockOffset), by: index)
    }

    /// Delivers an event from the node's own process.
    package mutating func tell(_ index: Int, _ event: Membership.Event) { handle(event, by: index) }

    package mutating func run(for duration: Duration) {
        let end = now + duration
        while let at = heap.nextAt, at <= end { step() }
        now = end
    }

    /// Runs until the condition holds, checking every `interval`; returns false after `limit`.
    package mutating func run(
        within limit: Duration, every interval: Duration = .milliseconds(50),
        until condition: (ClusterSimulation) -> Bool
    ) -> Bool {
        let end = now + limit
        while !condition(self) {
            guard now < end else { return false }
            run(for: interval)
        }
        return true
    }

    /// Returns the upcalls since the last call, in order.
    package mutating func takeUpcalls() -> [Upcall] {
        defer { upcalls.removeAll(keepingCapacity: true) }
        return upcalls
    }

    // MARK: Views

    package var running: [Int] { nodes.indices.filter { nodes[$0].isRunning } }

    /// If set, checks every sealed datagram for nonce reuse.
    package var nonces: NonceChecker?
    /// If set, replays some datagrams to a copy of their receiver.
    package var replays: ReplayChecker?
    /// The last time at which a node reported a change of a member's state.
    package internal(set) var changedAt = MonotonicInstant.zero

    package func state(of subject: Int, seenBy observer: Int) -> Member.State? {
        nodes[observer].membership.member(Self.id(of: subject))?.state
    }
}
