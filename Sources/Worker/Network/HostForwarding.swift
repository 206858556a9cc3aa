internal import Files
internal import Glibc
internal import Processes
internal import Synchronization
internal import Tasks

/// Carries out the `ForwardingPlan` of the node's machine, from `start` to `stop`.
///
/// The methods block their thread.
final class HostForwarding: Sendable {
    private typealias Restriction = ForwardingPlan.Restriction

    /// The longest time for which a new interface drops the replies to steps, or a new router waits for its packets.
    private static let pollMilliseconds: Int32 = 1_000
    /// The table is checked at every such poll, because the reload of a firewall may remove it.
    ///
    /// `nft` starts slowly.
    private static let pollsPerTableCheck: Int = 15
    /// Five seconds in all.
    ///
    /// Any account can hold the lock, so a node does not wait longer.
    private static let lockAttemptsMax: Int = 500
    private static let lockRetryMilliseconds: Int32 = 10

    private struct State {
        /// The machine after the last update.
        var machine: ForwardingPlan.Machine?
        var restriction: Restriction = Restriction()
        var isStopped: Bool = false
    }

    /// The node's end of the link to the steps' router.
    private let interface: String
    private let needsIPv6: Bool
    private let nft: NetworkTool
    private let notice: @Sendable (String) -> Void
    private let stopping: CancellationSignal
    private let state: Mutex<State> = Mutex(State())

    init(interface: String, needsIPv6: Bool, nft: NetworkTool, notice: @escaping @Sendable (String) -> Void) throws {
        self.interface = interface
        self.needsIPv6 = needsIPv6
        self.nft = nft
        self.notice = notice
        stopping = try CancellationSignal()
    }

    /// Lets the machine forward the packets of steps, and follows its changes for as long as it is restricted.
    func start() throws {
        try update()
        guard isRestricted else { return }
        notice("steps need IP forwarding: it is on, and the table \(Restriction.table) limits it to their packets")
        BlockingThread.detach { [self] in
            var signal: pollfd = pollfd(fd: stopping.descriptor, events: Int16(POLLIN), revents: 0)
            var polls: Int = 0
            while isRestricted, poll(&signal, 1, Self.pollMilliseconds) <= 0 {
                polls += 1
                let hasChanged: Bool = Self.machine(HostNetwork.interfaces()) != state.withLock(\.machine)
                // After a failure, as when an interface has just gone, the next poll tries again.
                if hasChanged || polls % Self.pollsPerTableCheck == 0 { try? update() }
            }
        }
    }

    /// Turns off what nodes have turned on, unless another node still needs it; `interface` must be gone.
    func stop() {
        stopping.raise()
        try? exclusively { state in
            state.isStopped = true
            let names: [UInt32: String] = HostNetwork.interfaces()
            // The interface of a firewall probe, whose name is longer, can outlive its node for a moment.
            let hasOtherNodes: Bool = names.values.contains {
                RouterScripts.isOwn(interface: $0) && $0.count == interface.count
            }
            guard !hasOtherNodes else { return }
            let installed: Restriction = try installedRestriction()
            let known: Restriction = Self.union(installed, state.restriction)
            let restriction: Restriction = ForwardingPlan(for: Self.machine(names), known: known, needsIPv6: false)
                .restriction
            try Self.setIPv4Forwarding("0", of: restriction.v4.compactMap { names[$0] })
            if !restriction.v6.isEmpty { try HostNetwork.write("0", "ipv6/conf/all/forwarding") }
            if !installed.isEmpty { try nft.run(Restriction().rules) }
        }
    }

    private var isRestricted: Bool { state.withLock { !$0.restriction.isEmpty } }

    private func update() throws {
        try exclusively { state in
            guard !state.isStopped else { return }
            let names: [UInt32: String] = HostNetwork.interfaces()
            var machine: ForwardingPlan.Machine = Self.machine(names)
            let installed: Restriction = try installedRestriction()
            let plan: ForwardingPlan = ForwardingPlan(
                for: machine, known: Self.union(installed, state.restriction), needsIPv6: needsIPv6)
            if plan.restriction != installed { try nft.run(plan.restriction.rules) }
            state.restriction = plan.restriction
            if !machine.routesIPv4 {
                try Self.setIPv4Forwarding("1", of: plan.opensIPv4.compactMap { names[$0] } + [interface])
                machine.closedToIPv4 = []
            }
            if plan.opensIPv6 {
                try HostNetwork.forwardIPv6()
                try HostNetwork.write("0", "ipv6/conf/default/forwarding")
                machine.forwardsIPv6 = true
                machine.routesIPv6 = false
            }
            state.machine = machine
        }
    }

    private static func setIPv4Forwarding(_ value: String, of interfaces: [String]) throws(SystemError) {
        for name in interfaces {
            do throws(SystemError) { try HostNetwork.write(value, "ipv4/conf/\(name)/forwarding") } catch {
                guard error.code == ENOENT else { throw error }
            }
        }
    }

    private static func union(_ first: Restriction, _ second: Restriction) -> Restriction {
        Restriction(v4: first.v4.union(second.v4), v6: first.v6.union(second.v6))
    }

    private static func machine(_ names: [UInt32: String]) -> ForwardingPlan.Machine {
        let others: [UInt32: String] = names.filter { $0.value != "lo" && !RouterScripts.isOwn(interface: $0.value) }
        return ForwardingPlan.Machine(
            interfaces: Set(others.keys), routesIPv4: HostNetwork.isOn("ipv4/ip_forward"),
            closedToIPv4: Set(others.filter { !HostNetwork.isOn("ipv4/conf/\($0.value)/forwarding") }.keys),
            forwardsIPv6: HostNetwork.isOn("ipv6/conf/all/forwarding"),
            routesIPv6: HostNetwork.isOn("ipv6/conf/default/forwarding"))
    }

    private func installedRestriction() throws -> Restriction {
        guard try nft.run(["list tables inet"]).contains(Restriction.table) else { return Restriction() }
        return Restriction(listing: try nft.run(["list table \(Restriction.table)"]))
    }

    /// Runs `body` while no other node of the machine changes forwarding.
    ///
    /// A node that stops could otherwise delete the table just after another has opened an interface. The lock is on the
    /// network namespace itself, which is the only file that nodes in different containers share.
    private func exclusively(_ body: (inout State) throws -> Void) throws {
        try state.withLock { state in
            let namespace: FileDescriptor = try FileDescriptor.open("/proc/thread-self/ns/net", O_RDONLY)
            for _ in 0..<Self.lockAttemptsMax {
                guard flock(namespace.number, LOCK_EX | LOCK_NB) != 0, errno == EWOULDBLOCK else { break }
                poll(nil, 0, Self.lockRetryMilliseconds)
            }
            defer { flock(namespace.number, LOCK_UN) }
            try body(&state)
        }
    }
}
