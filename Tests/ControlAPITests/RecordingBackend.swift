import Authorization
import ClusterModel
import Foundation
import Interfaces
import LLB
import OCI
import SourcePolicies
import SwiftProtobuf
import Synchronization
import Tasks
import Transfer

/// A scriptable backend that records every call and builds nothing.
final class RecordingBackend: BuildBackend {
    let shares = NodeShares()
    struct Behaviour: Sendable {
        var begin: @Sendable () async -> Void = {}
        var load: @Sendable (RecordingBuild, Pb_Definition) async throws -> BuildReference = { build, definition in
            BuildReference(id: "ref-\(build.nextNumber())", definition: definition)
        }
        var frontend: @Sendable (RecordingBuild, String, [String: String]) async throws -> BuildResult = { _, name, _ in
            throw BuildError("no frontend \(name)")
        }
        var evaluate: @Sendable (RecordingBuild, BuildReference) async throws -> Void = { _, _ in }
        var finish: @Sendable (RecordingBuild, BuildResult) async throws -> [String: String] = { _, _ in [:] }
        var container: @Sendable () -> any BuildContainer = { EchoContainer() }
    }

    let worker = WorkerDescription(
        id: "node-1", labels: ["org.mobyproject.buildkit.worker.executor": "oci"],
        platforms: [Platform(os: "linux", architecture: "amd64")], version: "0.1.0")
    let behaviour: Behaviour
    private let state = Mutex<[RecordingBuild]>([])

    func manifest(of layer: Digest, from holders: [PeerID]) -> LayerManifest? { nil }

    func revoke(_ selection: ResultSelection) -> (generation: Int64, failure: String?) { (1, nil) }

    func isPublic(_ image: Reference, in scope: CacheScope) -> Bool { false }

    init(_ behaviour: Behaviour = Behaviour()) { self.behaviour = behaviour }

    var builds: [RecordingBuild] { state.withLock { $0 } }

    func beginBuild(_ request: BuildRequest) async throws -> any BuildHandle {
        let build = RecordingBuild(request, behaviour)
        try build.admit(request.options)
        state.withLock { $0.append(build) }
        await behaviour.begin()
        return build
    }
}

/// One build of the recording backend.
final class RecordingBuild: BuildHandle {
    let request: BuildRequest
    private let behaviour: RecordingBackend.Behaviour
    private struct State {
        var calls: [String] = []
        var number = 0
        var warnings: [BuildWarning] = []
        var history: [BuildEvent] = []
        var listeners: [AsyncStream<BuildEvent>.Continuation] = []
        var hasEnded = false
        var results: [BuildResult] = []
        var exportResponses: [Int: [String: String]] = [:]
    }
    private let state = Mutex(State())

    init(_ request: BuildRequest, _ behaviour: RecordingBackend.Behaviour) {
        self.request = request
        self.behaviour = behaviour
    }

    var timelineText: [UInt8]? { nil }
    var report: BuildReport { BuildReport(reference: "", coordinator: "") }
    func recordProvenance(of result: BuildResult) async throws -> [String: RecordedStatement] { [:] }
    func recordInputs() -> RecordedInputs? { nil }
    func finishDryRun(_ outcome: Result<BuildResult, any Error>) async throws -> DryRunReport {
        throw BuildError("the recording backend has no dry runs")
    }
    var recordedLineage: [UInt8]? { nil }

    var calls: [String] { state.withLock { $0.calls } }
    var warnings: [BuildWarning] { state.withLock { $0.warnings } }
    var finished: [BuildResult] { state.withLock { $0.results } }
    func observe(_ call: String) { state.withLock { $0.calls.append(call) } }
    func nextNumber() -> Int {
        state.withLock { state in
            state.number += 1
            return state.number
        }
    }

    func emit(_ event: BuildEvent) {
        state.withLock { state in
            state.history.append(event)
            for listener in state.listeners { listener.yield(event) }
        }
    }

    private func endEvents() {
        state.withLock { state in
            state.hasEnded = true
            for listener in state.listeners { listener.finish() }
            state.listeners = []
        }
    }

    func admit(_ options: OptionCheck) throws(BuildError) {
        let scope = request.identity.scope
        guard let denial = options.denial(in: scope, ScopeLimits(of: scope, in: ScopePolicies())) else { return }
        request.auditDenial()
        throw BuildError(denial: denial)
    }

    func read(_ caches: [CacheOption]) async throws {
        observe("read caches " + caches.map { "\($0.type) \($0.attributes["ref"] ?? "-")" }.joined(separator: ", "))
    }

    func load(_ definition: Pb_Definition, policies: [SourcePolicy]) async throws -> BuildReference {
        observe("load \(definition.def.count)" + (policies.isEmpty ? "" : " \(policies.map(\.rules.count))"))
        if let frontend = Self.frontend { observe("load for \(frontend)") }
        return try await behaviour.load(self, definition)
    }

    /// The frontend that the current task serves, and its image.
    @TaskLocal private static var frontend: String?

    func recordingFrontend(
        _ name: String, attributes: [String: String], inputs: [String: Pb_Definition],
        _ body: () async throws -> BuildResult
    ) async throws -> BuildResult {
        try await Self.$frontend.withValue("\(name) \(attributes["source"] ?? "")", operation: body)
    }

    func runFrontend(
        _ name: String, attributes: [String: String], inputs: [String: Pb_Definition]
    ) async throws -> BuildResult {
        observe("frontend \(name)")
        return try await behaviour.frontend(self, name, attributes)
    }

    func evaluate(_ reference: BuildReference) async throws {
        observe("evaluate \(reference.id)")
        try await behaviour.evaluate(self, reference)
    }

    func readFile(_ reference: BuildReference, path: String, range: Range<Int64>?) async throws -> [UInt8] {
        observe("readFile \(reference.id) \(path) \(range.map { "\($0)" } ?? "whole")")
        guard path == "/hello" else { throw BuildError("open \(path): no such file or directory") }
        let bytes = Array("hello world".utf8)
        guard let range else { return bytes }
        return Array(bytes[Int(range.lowerBound)..<min(bytes.count, Int(range.upperBound))])
    }

    func stat(_ reference: BuildReference, path: String) async throws -> FileStat {
        observe("stat \(path)")
        return FileStat(path: path, mode: S_IFDIR | 0o755)
    }

    func readDirectory(_ reference: BuildReference, path: String, pattern: String?) async throws -> [FileStat] {
        observe("readDir \(path) \(pattern ?? "-")")
        return [FileStat(path: "a", mode: S_IFREG | 0o644, size: 3), FileStat(path: "b", mode: S_IFLNK | 0o777)]
    }

    func resolveSource(_ query: SourceQuery, policies: [SourcePolicy]) async throws -> ResolvedSource {
        observe("resolve \(query.source.identifier) \(query.platform?.description ?? "-") \(query.needsConfig)")
        var resolved = ResolvedSource(
            source: query.source, digest: Digest.of(Array("x".utf8)), config: Array("{}".utf8))
        if query.attestedTypes != nil { resolved.attestations = Self.attestations }
        return resolved
    }

    /// Returned for every image.
    static var attestations: AttestationChain {
        var chain = AttestationChain(root: Digest.of([1]), image: Digest.of([2]))
        chain.attestations = Digest.of([3])
        chain.blobs = [
            AttestationChain.Blob(
                descriptor: Descriptor(mediaType: MediaType.ociManifest, digest: Digest.of([3]), size: 1), bytes: [3])
        ]
        return chain
    }

    func newContainer(_ request: ContainerRequest) async throws -> any BuildContainer {
        for mount in request.mounts {
            switch mount.tree {
            case .none: observe("mount \(mount.mount.dest)")
            case .reference(let reference): observe("mount \(mount.mount.dest) of \(reference.id)")
            case .ofFailure(let id): observe("mount \(mount.mount.dest) of failure \(id)")
            }
        }
        return behaviour.container()
    }

    func run(exporting result: BuildResult) async throws -> [String: String] {
        observe("finish")
        state.withLock { $0.results.append(result) }
        defer { endEvents() }
        let response = try await behaviour.finish(self, result)
        state.withLock { $0.exportResponses[0] = response }
        return response
    }

    var exportResponses: [Int: [String: String]] { state.withLock { $0.exportResponses } }
    var exportNodes: [PeerID] { [] }

    func untilStopped<Value: Sendable>(
        _ body: @escaping @Sendable () async throws -> Value
    ) async throws -> Value { try await body() }

    func handOver() async { await abandon(reason: "handed over") }

    func abandon(reason: String) async {
        observe("abandon \(reason)")
        endEvents()
    }

    func events() -> AsyncStream<BuildEvent> {
        let (stream, continuation) = AsyncStream<BuildEvent>.makeStream()
        state.withLock { state in
            for event in state.history { continuation.yield(event) }
            if state.hasEnded { continuation.finish() } else { state.listeners.append(continuation) }
        }
        return stream
    }

    func warn(_ warning: BuildWarning) async { state.withLock { $0.warnings.append(warning) } }
}

/// A cluster of one node.
struct LoneNode: ClusterView {
    /// The one identity that can be revoked.
    private let revoked = Promise<String>()

    func members() async -> [MemberView] {
        [.with { ($0.name, $0.id, $0.address, $0.state) = ("n1", "1", "127.0.0.1:7946", "alive") }]
    }
    func builds(for viewer: BuildViewer) async -> [BuildView] { [] }
    func activities(for viewer: BuildViewer) async -> [ActivityView] { [] }
    func stopActivities(of reference: String, in scope: CacheScope) async -> Bool { false }
    func scopes(within scope: CacheScope) async -> [ScopeView] { [] }
    func unansweredNodes(since start: ContinuousClock.Instant) async -> [String] { [] }
    func policy(of identity: ClientIdentity) -> (isUntrusted: Bool, limits: [LimitView]) { (false, []) }
    func counters() async -> NodeCounters { NodeCounters() }
    func gossip(for viewer: BuildViewer) async -> GossipView { GossipView() }
    func links() async -> LinksView { LinksView() }
    func changeKeys(_ change: KeyChange) async throws -> [KeyView] { [] }
    var revokedIdentities: [String] { [] }
    func isRevoked(_ identity: String) -> Bool { (try? revoked.outcome?.get()) == identity }
    func waitUntilRevoked(_ identity: String) async throws {
        if try await revoked.value != identity { try await Promise<Void>().value }
    }
    func waitForRevocations() async -> String? { nil }
    func waitAfterRestart() async -> String? { nil }
    func setRevoked(_ identity: String, _ isRevoked: Bool) async throws -> [String] {
        revoked.fulfil(identity)
        return []
    }
    func signToken(_ token: AccessToken, for purpose: AccessToken.Purpose) throws -> String {
        throw BuildError("the node has no key")
    }
    func verifyToken(_ text: String, for purpose: AccessToken.Purpose) -> AccessToken? { nil }
    func dashboardURL(isClientRemote: Bool) -> String? { nil }
    var registryHosts: [String] { [] }
    func report(ofBuild reference: String?, for viewer: BuildViewer) async -> BuildReport? { nil }
    func setDraining(node: String, _ draining: Bool) async throws { throw BuildError("no member is named \(node)") }
    func drain(
        node: String?, within timeout: Duration?, onProgress: @escaping @Sendable (DrainProgress) async throws -> Void
    ) async throws {}
    func leave() async {}
    func diagnose() async -> [Finding] { [] }
    func usage(
        _ request: UsageRequest, at nodes: [String],
        onEvent: @escaping @Sendable (_ node: String, UsageEvent) async throws -> Void
    ) async throws {
        guard nodes.isEmpty || nodes == ["n1"] else { throw BuildError("no member is called \(nodes)") }
        try await onEvent("n1", .record(CacheUsage(id: "\(request)", kind: "regular", size: 10, created: 0)))
        try await onEvent("n1", .done(DiskBytes(free: 1, total: 2)))
        // This filter makes a node fail.
        if "\(request)".contains("type==regular") { try await onEvent("n2", .failed("it said nothing")) }
        try await onEvent("n3", .absent("it is dead"))
    }
}
