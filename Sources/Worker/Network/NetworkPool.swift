internal import Files
internal import Glibc
internal import Isolation
internal import LLB
internal import Synchronization
internal import Tasks

/// Gives steps their networks, from a pool of ready ones.
///
/// Nothing is made before the first step that needs it. Blocks its thread.
final class NetworkPool: Sendable {
    /// The network of one step.
    enum Connection: Sendable {
        /// The node's own.
        case host
        /// Loopback only; `reason` says why a step that asked for more did not get it.
        case none(reason: String?)
        case own(NetworkNamespace, StepRouter)
    }

    /// Ready ones that are kept; buildkitd's pool has as many.
    private static let readyMax = 16
    /// Fewer than that, and a thread makes more.
    fileprivate static let readyMin = 2
    /// A step starts a probe in the background if the last one is older than this: firewalls change.
    private static let probeInterval = Duration.seconds(60)

    fileprivate struct State {
        var router: StepRouter?
        var ports = BlockedPorts()
        var ready: [NetworkNamespace] = []
        /// Given back by steps that are over; whether others can use them is not known yet.
        var returned: [NetworkNamespace] = []
        var filling: BlockingThread.Pending<Void>?
        var isFilling = false
        var isClosed = false
        /// Why networks lead nowhere, where that is known.
        var firewallProblem: String?
        /// Why the last attempt to make a network failed; nil if it succeeded.
        var unavailableReason: String?
        /// The start of the last probe, and the end of the last one that failed.
        var probedAt: ContinuousClock.Instant?
        var failedAt: ContinuousClock.Instant?
        /// Whether the thread that makes networks has no probe to run.
        var isProbed = false
        /// Last reason for giving steps no network that the operator has heard of.
        var reported: String?

        /// Whether there is work for the thread that sees to it that networks are ready.
        var needsRefill: Bool { !returned.isEmpty || ready.count < NetworkPool.readyMin }
    }

    private let settings: StepNetworkSettings
    private let root: String
    private let directory: String
    fileprivate let state = Mutex(State())
    /// Held while the router is made.
    private let routerLock = Mutex(())
    /// Held during a probe.
    private let probeLock = Mutex(())

    /// Fails when the machine cannot do what the settings insist on; `directory` takes scripts for a moment.
    init(_ settings: StepNetworkSettings, root: String, directory: String) throws(OperationError) {
        self.settings = settings
        self.root = root
        self.directory = directory
        guard let unavailableReason = HostNetwork.unavailableReason() else { return }
        switch settings.mode {
        case .bridge: throw .unsupported("cannot create networks for steps: \(unavailableReason); or choose another mode")
        case .automatic: record(unavailableReason: unavailableReason)
        case .host, .none: break
        }
    }

    private func record(unavailableReason: String?) {
        state.withLock { $0.unavailableReason = unavailableReason }
        if let unavailableReason { report(unavailableReason) }
    }

    private func report(_ unavailableReason: String) {
        let isNew = state.withLock { state in
            defer { state.reported = unavailableReason }
            return state.reported != unavailableReason
        }
        guard isNew else { return }
        settings.notice(
            "steps get no network: \(unavailableReason); or use --network-mode host, which gives steps the node's network access"
        )
    }

    /// Whether networks have been made, so that there is something to keep right.
    var isActive: Bool { state.withLock { $0.router != nil } }

    /// Whether steps of this kind get a network that has to be made.
    func isNeeded(_ mode: Pb_NetMode) -> Bool {
        mode == .unset && (settings.mode == .automatic || settings.mode == .bridge)
    }

    /// A step's network, from the moment in which it is asked for until the step is over.
    struct Lease: Sendable {
        fileprivate let networks: NetworkPool
        fileprivate let connecting: BlockingThread.Pending<Result<Connection, any Error>>
        fileprivate let isPrivileged: Bool

        /// Waits until it is there.
        func connection() throws -> Connection { try connecting.wait().get() }

        /// Gives it back; nothing of the step may run any more.
        func end() {
            guard case .success(.own(let network, let router)) = connecting.wait(), !isPrivileged else { return }
            networks.state.withLock { $0.returned.append(network) }
            networks.fill(router)
        }
    }

    /// Begins to get a network; a privileged step can change its own, so that nobody gets that again.
    func acquire(_ mode: Pb_NetMode, isPrivileged: Bool) -> Lease {
        let connecting = BlockingThread.begin { [self] in Result<Connection, any Error> { try connect(mode) } }
        return Lease(networks: self, connecting: connecting, isPrivileged: isPrivileged)
    }

    private func connect(_ mode: Pb_NetMode) throws -> Connection {
        switch (mode, settings.mode) {
        case (.host, _), (.unset, .host): return .host
        case (.unset, .automatic), (.unset, .bridge): break
        default: return .none(reason: nil)
        }
        do {
            let router = try connectedRouter()
            try router.connectUplink()
            if isProbeDue(maxAge: Self.probeInterval) { state.withLock { $0.isProbed = false } }
            let ready = state.withLock { $0.ready.popLast() }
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

    /// Why steps that use the default network have none; nil if no such problem is known.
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

    /// What a step that failed should know of its network; nil when that was as it should be.
    func failureHint(_ connection: Connection) -> String? {
        let reason: String? =
            switch connection {
            case .host: nil
            case .none(let reason): reason
            case .own: state.withLock(\.firewallProblem)
            }
        return reason.map { "this step had no network: \($0)\n" }
    }

    /// Makes a router and a network before a step asks, so that it finds them ready.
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
            if let unavailableReason = HostNetwork.unavailableReason() { throw OperationError.unsupported(unavailableReason) }
            let router = try StepRouter(
                settings, blocked: state.withLock(\.ports), root: root, directory: directory)
            state.withLock { $0.router = router }
            return router
        }
    }

    /// Looks through the networks that steps gave back and makes more when few are ready, on a thread beside the steps.
    fileprivate func fill(_ router: StepRouter) {
        let (isDue, last) = state.withLock { state in
            guard !state.isFilling, !state.isClosed, state.needsRefill || !state.isProbed else {
                return (false, nil as BlockingThread.Pending<Void>?)
            }
            state.isFilling = true
            return (true, state.filling)
        }
        guard isDue else { return }
        // It has ended, or is about to.
        last?.wait()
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
            // One that was used goes, and its addresses with it.
            let network = returned.map { $0.isUnused ? $0 : nil } ?? (try? router.connectStep())
            state.withLock { state in
                if let network, state.ready.count < Self.readyMax { state.ready.append(network) }
                if network == nil, returned == nil { state.isFilling = false }
            }
            if network == nil, returned == nil { return }
        }
    }

    // MARK: Doors

    /// Closes ports to all steps but those with the node's network.
    func block(_ ports: BlockedPorts) throws {
        // The router that is being made meanwhile begins with these.
        let router = routerLock.withLock { _ in
            state.withLock { state in
                state.ports = ports
                return state.router
            }
        }
        try router?.block(ports)
    }

    /// Looks whether this machine has got addresses at which ports have to be closed.
    func refresh() throws {
        let (router, ports) = state.withLock { ($0.router, $0.ports) }
        try router?.block(ports)
    }

    /// Removes everything; no step may be running.
    func shutdown() {
        // A router that is being made has to go as well.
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
    /// Whether no step has used it yet but to look at it.
    ///
    /// What talked leaves something behind: a port that is taken for another minute (TIME_WAIT), answers under way.
    var isUnused: Bool {
        let counters = try? run {
            ["snmp", "snmp6"].map { FileDescriptor.text(at: "/proc/thread-self/net/\($0)") ?? "" }.joined(separator: "\n")
        }
        return counters.map(Self.showsNoTraffic) ?? false
    }

    /// Whether counters of the kernel (`/proc/net/snmp`, then `snmp6`) say that nothing was sent.
    static func showsNoTraffic(_ counters: String) -> Bool {
        let lines = counters.split(separator: "\n").map { $0.split(whereSeparator: \.isWhitespace) }
        let sent = ["Tcp:": ["ActiveOpens", "PassiveOpens"], "Udp:": ["OutDatagrams"], "Icmp:": ["OutMsgs"]]
        var checked = 0
        for (names, values) in zip(lines, lines.dropFirst()) {
            guard let protocolName = names.first, values.first == protocolName, names.count == values.count else {
                continue
            }
            for wanted in sent[String(protocolName)] ?? [] {
                guard let place = names.firstIndex(of: Substring(wanted)), values[place] == "0" else { return false }
                checked += 1
            }
        }
        let v6 = lines.filter { $0.count == 2 && ["Udp6OutDatagrams", "Icmp6OutEchos"].contains($0[0]) }
        return checked == 4 && v6.allSatisfy { $0[1] == "0" }
    }
}
