internal import ClusterModel
internal import Files
internal import Glibc
internal import Isolation
internal import LLB
internal import Synchronization
internal import Tasks

/// A pool of network namespaces for steps.
///
/// Nothing is created until a step needs it. The methods block their thread.
final class NetworkPool: Sendable {
    /// The network of one step.
    enum Connection: Sendable {
        /// The node's network namespace.
        case host
        /// Loopback only; `reason` is set if the step asked for a network and did not get one.
        case none(reason: String?)
        case own(NetworkNamespace, StepRouter)
        /// The namespace of a `StepEgress`, which the pool does not own.
        case confined(NetworkNamespace)
    }

    /// A namespace in the pool.
    struct Idle: Sendable {
        var network: NetworkNamespace
        /// The scope of its last step; the root scope for a new namespace.
        var scope = CacheScope.root

        /// Removes and returns the last namespace that a step of `scope` may use, and discards those after it.
        ///
        /// The counters of `isUnused` miss packet sockets, with which a step can open a way in through the router's
        /// connection tracking. So only scopes that trust the last step's scope reuse its namespace.
        static func take(from ready: inout [Idle], for scope: CacheScope) -> NetworkNamespace? {
            while let idle = ready.popLast() {
                if idle.scope.contains(scope) { return idle.network }
            }
            return nil
        }
    }

    /// The maximum number of idle namespaces, as in buildkitd's pool.
    private static let readyMax = 16
    /// A background thread creates namespaces while fewer than this are ready for every scope.
    fileprivate static let readyMin = 2
    /// A step triggers a background probe if the last one is older than this, because firewall rules can change.
    private static let probeInterval = Duration.seconds(60)

    fileprivate struct State {
        var router: StepRouter?
        var ports = BlockedPorts()
        var ready: [Idle] = []
        /// Namespaces that finished steps returned, not yet checked for reuse.
        var returned: [Idle] = []
        var filling: BlockingThread.Pending<Void>?
        var isFilling = false
        var isClosed = false
        /// The reason why the firewall blocks steps, if a probe found that it does.
        var firewallProblem: String?
        /// The reason why the last attempt to create a network failed; nil if it succeeded.
        var unavailableReason: String?
        /// The start of the last probe, and the end of the last one that failed.
        var probedAt: ContinuousClock.Instant?
        var failedAt: ContinuousClock.Instant?
        /// Whether the refill thread has no probe to run.
        var isProbed = false
        /// The last problem that was reported to the operator.
        var reported: String?

        /// The number of steps in the node's network namespace.
        var hostLeases: Int = 0

        /// Whether the refill thread has namespaces to check or create.
        var needsRefill: Bool { !returned.isEmpty || ready.count(where: \.scope.isRoot) < NetworkPool.readyMin }
    }

    private let settings: StepNetworkSettings
    private let root: String
    private let directory: String
    fileprivate let state = Mutex(State())
    /// Held while the router is created.
    private let routerLock = Mutex(())
    /// Held during a probe.
    private let probeLock = Mutex(())

    /// Fails if the mode is `bridge` and the host cannot provide it; `directory` holds temporary scripts.
    init(_ settings: StepNetworkSettings, root: String, directory: String) throws(OperationError) {
        self.settings = settings
        self.root = root
        self.directory = directory
        guard let unavailableReason = HostNetwork.unavailableReason() else { return }
        switch settings.mode {
        case .bridge:
            throw .unsupported("cannot create networks for steps: \(unavailableReason); or choose another mode")
        case .automatic: record(unavailableReason: unavailableReason)
        case .host, .none: break
        }
    }

    private func record(unavailableReason: String?) {
        state.withLock { $0.unavailableReason = unavailableReason }
        if let unavailableReason { report(unavailableReason) }
    }

    private func report(_ unavailableReason: String) {
        guard state.withLock({ exchange(&$0.reported, with: unavailableReason) }) != unavailableReason else { return }
        settings.notice(
            "steps get no network: \(unavailableReason); or use --network-mode host, which gives steps the node's network access"
        )
    }

    /// Whether a step runs in the node's network namespace.
    var hasHostLeases: Bool { state.withLock { $0.hostLeases > 0 } }

    /// Whether the router has been created.
    var isActive: Bool { state.withLock { $0.router != nil } }

    /// Returns whether a step with this network mode needs a namespace from the pool.
    func isNeeded(_ mode: Pb_NetMode) -> Bool {
        mode == .unset && (settings.mode == .automatic || settings.mode == .bridge)
    }

    /// A step's use of a network, from the request until the step ends.
    struct Lease: Sendable {
        fileprivate let networks: NetworkPool
        fileprivate let connecting: BlockingThread.Pending<Result<Connection, any Error>>
        fileprivate let isOnHost: Bool
        fileprivate let isReusable: Bool
        fileprivate let scope: CacheScope

        /// Blocks until the network is ready.
        func connection() throws -> Connection { try connecting.wait().get() }

        /// Returns the network to the pool; all processes of the step must have exited.
        func end() {
            if isOnHost { networks.state.withLock { $0.hostLeases -= 1 } }
            guard case .success(.own(let network, let router)) = connecting.wait(), isReusable else { return }
            networks.state.withLock { $0.returned.append(Idle(network: network, scope: scope)) }
            networks.fill(router)
        }
    }

    /// Starts to acquire a network; with `isReusable`, a later step may get it if this one sends nothing.
    func acquire(_ mode: Pb_NetMode, in scope: CacheScope, isReusable: Bool) -> Lease {
        let isOnHost: Bool = mode == .host || (mode == .unset && settings.mode == .host)
        if isOnHost { state.withLock { $0.hostLeases += 1 } }
        let connecting = BlockingThread.begin { [self] in
            Result<Connection, any Error> { try connect(mode, in: scope) }
        }
        return Lease(networks: self, connecting: connecting, isOnHost: isOnHost, isReusable: isReusable, scope: scope)
    }

    private func connect(_ mode: Pb_NetMode, in scope: CacheScope) throws -> Connection {
        switch (mode, settings.mode) {
        case (.host, _), (.unset, .host): return .host
        case (.unset, .automatic), (.unset, .bridge): break
        default: return .none(reason: nil)
        }
        do {
            let router = try connectedRouter()
            try router.connectUplink()
            if isProbeDue(maxAge: Self.probeInterval) { state.withLock { $0.isProbed = false } }
            let ready = state.withLock { Idle.take(from: &$0.ready, for: scope) }
            fill(router)
            let network = try ready ?? router.connectStep()
            record(unavailableReason: nil)
            return .own(network, router)
        } catch {
            let reason = HostNetwork.unavailableReason() ?? "\(error)"
            record(unavailableReason: reason)
            guard settings.mode == .automatic else {
                throw OperationError.unsupported("the node cannot give the step a network: \(reason)")
            }
            return .none(reason: reason)
        }
    }

    /// The reason why steps with the default network mode have no network; nil if no problem is known.
    var problem: String? {
        settings.mode == .none
            ? "the node runs with --network-mode none" : state.withLock { $0.unavailableReason ?? $0.firewallProblem }
    }

    /// The last time that a probe failed.
    var failedAt: ContinuousClock.Instant? { state.withLock(\.failedAt) }

    /// Whether steps have networks of their own, and no probe started within `maxAge`; nil accepts any age.
    func isProbeDue(maxAge: Duration?) -> Bool {
        guard isNeeded(.unset) else { return false }
        guard let last = state.withLock(\.probedAt) else { return true }
        return maxAge.map { last.duration(to: .now) >= $0 } ?? false
    }

    /// Sends a packet along the path of steps, unless that was done within `maxAge`.
    func probe(maxAge: Duration?) {
        let requested = ContinuousClock.now
        probeLock.withLock { _ in
            // Callers that waited for the lock together share one probe.
            guard isProbeDue(maxAge: maxAge.map { $0 + requested.duration(to: .now) }) else { return }
            let start = ContinuousClock.now
            let passed = sendProbe()
            state.withLock { state in
                state.probedAt = start
                if !passed { state.failedAt = .now }
            }
        }
    }

    /// Probes the network now, and returns why steps had none at some time after `start`; nil if no probe has failed.
    func outage(since start: ContinuousClock.Instant) -> String? {
        probe(maxAge: .zero)
        guard let failedAt, failedAt > start else { return nil }
        return problem ?? "the machine's firewall had lost the node's rules; they are restored, so build again"
    }

    private func sendProbe() -> Bool {
        do {
            let router = try connectedRouter()
            try router.connectUplink()
            record(unavailableReason: nil)
            let wasClosed = router.openFirewall()
            let firewallProblem = router.firewallProblem()
            state.withLock { $0.firewallProblem = firewallProblem }
            if let firewallProblem { report(firewallProblem) }
            return firewallProblem == nil && !wasClosed
        } catch {
            if !state.withLock(\.isClosed) { record(unavailableReason: HostNetwork.unavailableReason() ?? "\(error)") }
            return false
        }
    }

    /// Returns a hint for the log of a failed step that had no working network, or nil.
    func failureHint(_ connection: Connection) -> String? {
        let reason: String? =
            switch connection {
            case .host: nil
            case .none(let reason): reason
            case .own, .confined: state.withLock(\.firewallProblem)
            }
        return reason.map { "this step had no network: \($0)\n" }
    }

    /// Creates the router and fills the pool before the first step needs them.
    func warmUp() {
        guard !isActive, let router = try? connectedRouter() else { return }
        try? router.connectUplink()
        fill(router)
    }

    private func connectedRouter() throws -> StepRouter {
        if let router = state.withLock(\.router) { return router }
        return try routerLock.withLock { _ in
            if let router = state.withLock(\.router) { return router }
            if state.withLock(\.isClosed) { throw OperationError.unsupported("the node is stopping") }
            if let unavailableReason = HostNetwork.unavailableReason() {
                throw OperationError.unsupported(unavailableReason)
            }
            let router = try StepRouter(
                settings, blocked: state.withLock(\.ports), root: root, directory: directory)
            state.withLock { $0.router = router }
            return router
        }
    }

    /// Starts a background thread that recycles returned namespaces and creates more when few are ready.
    fileprivate func fill(_ router: StepRouter) {
        let isDue: Bool = state.withLock { state in
            guard !state.isFilling, !state.isClosed, state.needsRefill || !state.isProbed else { return false }
            state.isFilling = true
            return true
        }
        guard isDue else { return }
        // The previous thread has exited or is about to.
        state.withLock(\.filling)?.wait()
        let filling = BlockingThread.begin { [self] in refill(router) }
        state.withLock { $0.filling = filling }
    }

    private func refill(_ router: StepRouter) {
        while true {
            let (isEnough, returned) = state.withLock { state in
                if state.isClosed || (!state.needsRefill && state.isProbed) { state.isFilling = false }
                return (!state.isFilling, state.isFilling ? state.returned.popLast() : nil)
            }
            if isEnough { return }
            if state.withLock({ !$0.isProbed && !$0.needsRefill }) {
                probe(maxAge: Self.probeInterval)
                state.withLock { $0.isProbed = true }
                continue
            }
            // A namespace that sent traffic is discarded, with its addresses.
            let network = returned.map { $0.network.isUnused ? $0 : nil } ?? (try? Idle(network: router.connectStep()))
            state.withLock { state in
                // Namespaces that every scope may use are taken last, so that a step of another scope still finds one.
                if let network { state.ready.insert(network, at: network.scope.isRoot ? 0 : state.ready.count) }
                if state.ready.count > Self.readyMax { state.ready.removeLast() }
                if network == nil, returned == nil { state.isFilling = false }
            }
            if network == nil, returned == nil { return }
        }
    }

    // MARK: Blocked ports

    /// Blocks ports for all steps that do not use the host network.
    func block(_ ports: BlockedPorts) throws {
        // The lock ensures that a router which is being created also gets these ports.
        let router = routerLock.withLock { _ in
            state.withLock { state in
                state.ports = ports
                return state.router
            }
        }
        try router?.block(ports)
    }

    /// Updates the blocked ports if the host's addresses have changed.
    func refresh() throws {
        let (router, ports) = state.withLock { ($0.router, $0.ports) }
        try router?.block(ports)
    }

    /// Removes everything; no step may be running.
    func shutdown() {
        // The lock waits for a router that is being created, which must be removed too.
        let (router, filling) = routerLock.withLock { _ in
            state.withLock { state in
                state.isClosed = true
                return (state.router, state.filling)
            }
        }
        filling?.wait()
        probeLock.withLock { _ in
            state.withLock { state in
                state.ready = []
                state.returned = []
                state.router = nil
            }
        }
        router?.close()
    }
}

extension NetworkNamespace {
    /// Whether no step has sent traffic in this namespace.
    ///
    /// Traffic leaves state behind, such as ports in TIME_WAIT and replies in flight.
    var isUnused: Bool { counters.map(Self.showsNoTraffic) ?? false }

    /// Whether a connection has failed or has repeated a segment, or a datagram or ping got no reply.
    ///
    /// A probe takes a tenth of a second, so only such a step is followed by one.
    var hasUnansweredTraffic: Bool { counters.map(Self.showsUnansweredTraffic) ?? true }

    private var counters: String? {
        try? run {
            ["snmp", "snmp6"].map { FileDescriptor.text(at: "/proc/thread-self/net/\($0)") ?? "" }.joined(
                separator: "\n")
        }
    }

    private static func words(of counters: String) -> [[String]] {
        // This runs after every step, and splitting characters instead of bytes takes a millisecond.
        Array(counters.utf8).split { $0 == UInt8(ascii: "\n") }.map { line in
            line.split { $0 <= UInt8(ascii: " ") }.map { String(decoding: $0, as: UTF8.self) }
        }
    }

    /// Returns whether the kernel's counters (`/proc/net/snmp` followed by `snmp6`) show packets without an answer.
    static func showsUnansweredTraffic(_ counters: String) -> Bool {
        let lines: [[String]] = words(of: counters)
        var counts: [String: Int] = [:]
        for (names, values) in zip(lines, lines.dropFirst()) where names.first == values.first {
            for (name, value) in zip(names, values).dropFirst() { counts[names[0].dropLast() + name] = Int(value) }
        }
        for line in lines where line.count == 2 { counts[line[0]] = Int(line[1]) }
        if ["TcpAttemptFails", "TcpRetransSegs"].contains(where: { counts[$0, default: 0] > 0 }) { return true }
        let exchanges: [(sent: String, received: String)] = [
            ("UdpOutDatagrams", "UdpInDatagrams"), ("Udp6OutDatagrams", "Udp6InDatagrams"),
            ("IcmpOutEchos", "IcmpInEchoReps"), ("Icmp6OutEchos", "Icmp6InEchoReplies"),
        ]
        return exchanges.contains { counts[$0.sent, default: 0] > counts[$0.received, default: 0] }
    }

    /// Returns whether the kernel's counters (`/proc/net/snmp` followed by `snmp6`) show that nothing was sent.
    static func showsNoTraffic(_ counters: String) -> Bool {
        let lines: [[String]] = words(of: counters)
        let sent = ["Tcp:": ["ActiveOpens", "PassiveOpens"], "Udp:": ["OutDatagrams"], "Icmp:": ["OutMsgs"]]
        var checked = 0
        for (names, values) in zip(lines, lines.dropFirst()) {
            guard let protocolName = names.first, values.first == protocolName, names.count == values.count else {
                continue
            }
            for wanted in sent[protocolName] ?? [] {
                guard let place = names.firstIndex(of: wanted), values[place] == "0" else { return false }
                checked += 1
            }
        }
        let v6 = lines.filter { $0.count == 2 && ["Udp6OutDatagrams", "Icmp6OutEchos"].contains($0[0]) }
        return checked == 4 && v6.allSatisfy { $0[1] == "0" }
    }
}
