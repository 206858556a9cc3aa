internal import ClusterModel
internal import Foundation
internal import Glibc
internal import RegistryFixtures
internal import Synchronization

/// Plays rounds of builds and faults on one cluster behind `peerbuild connect`.
final class RepeatRun {
    /// What the steps that wait after their first part are told.
    private final class Gate: Sendable {
        struct State {
            /// The build whose steps wait.
            var held: Int?
            var hasArrived = false
            /// Whether the next step that waits runs out of memory.
            var exhaustsMemory = false
            /// Whether the step that holds memory beside it waits.
            var holdsNeighbour = false
        }

        let state = Mutex(State())

        func answer(_ request: LoopbackHTTPServer.Request) -> LoopbackHTTPServer.Response {
            state.withLock { state in
                if request.target == "/neighbour", state.holdsNeighbour { return .init(404) }
                guard state.held.map({ "/\($0)" }) == request.target else { return .init(200, body: Array("go".utf8)) }
                state.hasArrived = true
                guard state.exhaustsMemory else { return .init(404) }
                state.held = nil
                return .init(200, body: Array("memory".utf8))
            }
        }
    }

    static let nodeFlags = ["--network-mode", "host", "--step-memory-total", "300MB"]

    private(set) var violations: [String] = []
    private(set) var counts = (builds: 0, failovers: 0)
    private let sandbox: ProxySandbox
    private let gate: Gate
    private let server: LoopbackHTTPServer
    /// For each node, a relay between the proxy and its socket, which cuts them off when it is frozen.
    private var relays: [String: Command] = [:]
    private var generator: RepeatRound.Generator
    /// The digest of the last push that has succeeded.
    private var pushed: String?

    init(_ sandbox: ProxySandbox, generator: RepeatRound.Generator) async throws {
        let gate = Gate()
        (self.sandbox, self.generator, self.gate) = (sandbox, generator, gate)
        server = try await LoopbackHTTPServer.start { gate.answer($0) }
        for node in sandbox.cluster.nodes {
            let path = String(node.address.trimmingPrefix("unix://"))
            let file = try sandbox.workspace.write(
                """
                listen node
                    mode tcp
                    retries 0
                    timeout connect 5s
                    timeout client 1h
                    timeout server 1h
                    bind unix@\(path).relay
                    server node unix@\(path)

                """, to: node.name + ".haproxy")
            relays[node.name] = try sandbox.workspace.start(["/usr/sbin/haproxy", "-db", "-n", "200", "-f", file])
            try await eventually("the relay listens") { FileManager.default.fileExists(atPath: path + ".relay") }
        }
        try await sandbox.connect(sandbox.cluster.nodes.map { $0.address + ".relay" })
    }

    func stop() async throws {
        sandbox.registry.setFrozen(false)
        for relay in relays.values { relay.send(SIGKILL) }
        try await server.stop()
    }

    func play(_ round: RepeatRound) async throws {
        if round.fault == .eviction {
            try await finish(begin(.bake), in: round)
            for node in sandbox.cluster.nodes {
                _ = try await node.command(["prune", "--filter", "type==exec.cachemount"])
            }
        }
        let waitsForRegistry = round.build == .output || round.build == .push
        sandbox.registry.setFrozen(waitsForRegistry)
        gate.state.withLock { [next = counts.builds + 1] in $0 = Gate.State(held: next) }
        let build = try begin(round.build)
        try await eventually("\(round) reaches its moment", within: 120, state: { build.command.errors }) {
            waitsForRegistry ? build.isAtRegistry : gate.state.withLock(\.hasArrived)
        }
        let victim = try await victim(of: round.fault, build)
        let neighbour = round.fault == .memory ? try await holdMemory(on: victim) : nil
        let other = try begin(generator.pick([.download, .bake]))
        try await Task.sleep(for: .milliseconds(generator.number(0...400)))

        switch round.fault {
        case .killRunner, .killCoordinator: try await victim.crash()
        case .stopRunner, .stopCoordinator: try await victim.stop()
        case .freezeRunner: try await victim.freeze(for: .milliseconds(generator.number(1_000...4_000)))
        case .memory:
            gate.state.withLock { $0.exhaustsMemory = true }
            try await eventually("the step is killed", state: { build.command.errors }) {
                build.command.errors.contains("OOM-killed")
            }
        case .eviction: break
        case .lateCoordinator:
            relays[victim.name]?.send(SIGSTOP)
            victim.send(SIGSTOP)
        }
        sandbox.registry.setFrozen(false)
        if victim.process?.isRunning == false, let peer = sandbox.cluster.nodes.first(where: { $0 !== victim }) {
            // Each start takes a new port, so after quick restarts of both peers, no address that it knows is valid.
            try await victim.start(joining: [peer.peerAddress()])
        }
        gate.state.withLock { $0 = Gate.State() }
        for started in [build, other] { try await finish(started, in: round) }
        _ = try await neighbour?.end()

        if round.fault == .lateCoordinator {
            try await finish(begin(.push), in: round)
            victim.send(SIGCONT)
            try await eventually("the former coordinator's attempt ends", within: 120) {
                try await victim.status().builds.isEmpty || sandbox.registry.digest(of: "app") != pushed
            }
            relays[victim.name]?.send(SIGCONT)
        }
        try await sandbox.cluster.waitUntilComplete()
        let tagged = sandbox.registry.digest(of: "app")
        if tagged != pushed { violations.append("\(round): the tag was set back") }
        pushed = tagged
    }

    private func begin(_ kind: RepeatedBuild.Kind) throws -> RepeatedBuild {
        counts.builds += 1
        return try RepeatedBuild(kind, id: counts.builds, gate: server.host, in: sandbox)
    }

    /// Starts a step that holds a third of a node's memory, so that an OOM-killed one gets a second start.
    private func holdMemory(on node: TestNode) async throws -> Command {
        gate.state.withLock { $0.holdsNeighbour = true }
        let context = try sandbox.workspace.context(
            """
            FROM \(sandbox.base)
            RUN dd if=/dev/zero bs=110M count=1 | { head -c 1 >/dev/null; echo begun; \\
                until wget -qO- http://\(server.host)/neighbour 2>&-; do sleep 0.05; done; echo \(counts.builds); }
            """)
        let constraint = "PEERBUILD_CONSTRAINT=org.mobyproject.buildkit.worker.hostname=\(node.name)"
        return try await sandbox.begin("exec docker buildx build --build-arg \(constraint) .", in: context)
    }

    private func finish(_ build: RepeatedBuild, in round: RepeatRound) async throws {
        if let violation = try await build.violation() {
            violations.append("\(round): build \(build.id), a \(build.kind): \(violation)")
        }
        if build.command.errors.contains("[failover]") { counts.failovers += 1 }
        pushed = build.digest ?? pushed
    }

    /// Returns the node that coordinates the build, or the one whose cache mount has its first part.
    private func victim(of fault: RepeatRound.Fault, _ build: RepeatedBuild) async throws -> TestNode {
        try await eventually("the node of build \(build.id) is known") { () -> TestNode? in
            for node in sandbox.cluster.nodes {
                guard [.killRunner, .stopRunner, .freezeRunner, .memory].contains(fault) else {
                    if try await !node.status().builds.isEmpty { return node }
                    continue
                }
                let mounts = node.root + "/cache-mounts/"
                let names = try FileManager.default.contentsOfDirectory(atPath: mounts)
                if names.contains(where: { FileManager.default.fileExists(atPath: "\(mounts)\($0)/\(build.id)") }) {
                    return node
                }
            }
            return nil
        }
    }
}
