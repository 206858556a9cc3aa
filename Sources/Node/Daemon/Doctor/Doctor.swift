internal import Bucket
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import Files
internal import Foundation
internal import Gossip
internal import Interfaces
internal import Login
internal import Synchronization
internal import Tasks
internal import Wire
internal import Worker

extension PeerService {
    /// Runs the checks of `peerbuild doctor`.
    static let doctor = Self("doctor")
}

/// Runs the checks of `peerbuild doctor` on one node, for its own clients and for peers.
///
/// Peers exchange JSON on the `doctor` service. The checks of connections are in `Doctor+Connections.swift`.
final class Doctor: NodeComponent {
    /// A peer's request.
    struct Request: Codable {
        /// Whether to run all checks of the node.
        ///
        /// Otherwise it responds at once.
        var runsChecks = false
        /// Identifies the UDP probes that the requester has sent.
        var probe: UInt8?
    }

    struct Response: Codable {
        var findings: [Finding] = []
        /// The size of the largest of those probes that has arrived, or 0 if none has.
        var probeBytes = 0
        /// The node's wall clock, in seconds since 1970.
        var time: Double
    }

    /// The timeout for all checks of one node.
    ///
    /// Each check has a shorter one.
    private static let checksTimeout = Duration.seconds(40)
    static let requestTimeout = Duration.seconds(5)
    private static let concurrentChecksMax = 64

    let settings: NodeConfiguration
    let peers: PeerNetwork
    private let health: RuntimeHealth
    private let steps: ContainerExecutor
    private let bucket: BucketService?
    private let signIns: SignInService
    private let cluster: ClusterFindings
    /// The latest UDP probes of each member.
    let probes = Mutex<[PeerID: (id: UInt8, bytes: Int)]>([:])
    let nextProbe = Atomic<UInt8>(0)

    init(
        _ settings: NodeConfiguration, peers: PeerNetwork, health: RuntimeHealth, steps: ContainerExecutor,
        bucket: BucketService?, signIns: SignInService, cluster: ClusterFindings
    ) {
        self.cluster = cluster
        self.settings = settings
        self.peers = peers
        self.health = health
        self.steps = steps
        self.bucket = bucket
        self.signIns = signIns
    }

    /// Runs the checks on all members, then compares their clocks and sends them full-size packets.
    func diagnoseCluster() async -> [Finding] {
        let members = peers.cluster.upPeers
        async let own = diagnoseNode()
        var findings = await Self.collect(members) { await self.diagnose($0) }
        findings += await own
        // Run this last, because lost packets stall the link that the checks above need.
        findings += await Self.collect(members) { await self.diagnoseLargePackets(to: $0) }
        await cluster.reports.catchUp()
        findings += (cluster.ofSettings(seesAll: true) + cluster.ofSigners).map {
            $0.node.isEmpty ? $0.at(settings.name) : $0
        }
        let all = await peers.cluster.allMembers
        for member in all where member.state == .dead && !all.contains(where: { $0.isUp && $0.name == member.name }) {
            let remedy = "if it should run: start it, allow TCP and UDP to and from that address, and run doctor there"
            findings.append(
                Finding(.warning, .node, "is dead; it was at \(member.address)", remedy: remedy).at(member.name))
        }
        return findings
    }

    /// Checks this machine, and its connections to seeds and other members.
    func diagnoseNode() async -> [Finding] {
        async let connections = diagnoseConnections()
        async let machine = steps.diagnose()
        async let stored: [Finding] = bucket?.diagnose() ?? []
        var findings =
            await diagnoseContainers() + machine + settings.process.checkCertificates() + connections + stored
        findings += settings.process.changedFiles().map {
            Finding(
                .warning, .node, "\($0) has changed since the node started",
                remedy: "run `peerbuild node --check-config`, and restart the node (`systemctl restart peerbuild`)")
        }
        if let problem = await signIns.providerProblem() {
            findings.append(
                Finding(.warning, .certificates, "people cannot sign in", remedy: problem))
        }
        // A node that has joined nobody, such as the temporary one of `MachineDiagnosis`, knows nothing of its cluster.
        let members = peers.cluster.upPeers
        let signs = members.contains { $0.metadata.capabilities.contains(.login) }
        let isJoining = members.isEmpty && !settings.cluster.join.isEmpty
        findings += cluster.settings.live.current.configuration.warnings(clusterSignsLogins: isJoining ? nil : signs)
        return findings.map { $0.at(settings.name) }
    }

    /// Runs the self-test, which needs the disk, overlayfs, cgroups and the runtime.
    private func diagnoseContainers() async -> [Finding] {
        var findings = [diagnoseDisk()].compactMap(\.self)
        guard let lack = await health.check() else {
            findings.append(Finding(.ok, .overlayfs, "layers can be mounted"))
            return findings + [Finding(.ok, .runtime, "the self-test gives the expected layer")]
        }
        let checks: [NodeFault: Finding.Check] = [.overlay: .overlayfs, .disk: .disk, .cgroups: .cgroups]
        var finding = Finding(.error, checks[lack.fault] ?? .runtime, describing: lack.fault.description)
        finding.message += " (\(lack.reason))"
        findings.append(finding)
        return findings
    }

    private func diagnoseDisk() -> Finding? {
        guard let disk = FileSystem.space(at: settings.root) else { return nil }
        let message = "\(disk.free / 1_000_000) MB are free"
        guard disk.free < DiskWatermark.lowBytes else { return Finding(.ok, .disk, message) }
        return Finding(
            .warning, .disk, message + ", so steps are scheduled on other nodes",
            remedy: "free space, run `peerbuild prune`, or move --root to a larger disk")
    }

    private func diagnose(_ member: Member) async -> [Finding] {
        do {
            let findings = try await call(member, Request(runsChecks: true), within: Self.checksTimeout).findings
            return (findings + (await diagnoseClock(of: member))).map { $0.at(member.name) }
        } catch {
            let remedy = "fix the problems with ports and MTU first, or run `peerbuild doctor` on that machine"
            return [Finding(.error, .node, "sent no results: \(error)", remedy: remedy).at(member.name)]
        }
    }

    /// Runs a check for each member concurrently, and returns the findings in the members' order.
    static func collect(
        _ members: [Member], _ check: @escaping @Sendable (Member) async -> [Finding]
    ) async -> [Finding] {
        await members.concurrentMap(limit: concurrentChecksMax, check).flatMap(\.self)
    }

    // MARK: The peer service

    func call(_ member: Member, _ request: Request, within timeout: Duration = requestTimeout) async throws -> Response
    {
        try await peers.cluster.withStream(.doctor, to: member.id, timeout: timeout) { stream in
            try await stream.send(Array(try JSONEncoder().encode(request)))
            return try JSONDecoder().decode(Response.self, from: Data(try await stream.receive() ?? []))
        }
    }

    func register(in services: inout PeerServiceRegistry) {
        services.register(.doctor) { try await self.serve($0, from: $1) }
    }

    func serve(_ stream: any PeerStream, from peer: PeerID) async throws {
        let request = try JSONDecoder().decode(Request.self, from: Data(try await stream.receive() ?? []))
        var response = Response(findings: request.runsChecks ? await diagnoseNode() : [], time: now)
        if let probe = probes.withLock({ $0[peer] }), probe.id == request.probe { response.probeBytes = probe.bytes }
        try await stream.send(Array(try JSONEncoder().encode(response)))
        await stream.finish()
    }

    var now: Double { settings.process.wallClock() / .seconds(1) }
}
