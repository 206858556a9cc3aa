internal import Admission
internal import Authorization
internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import ContentStore
internal import Execution
internal import Exporters
internal import Foundation
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Provenance
internal import RemoteCache
internal import Snapshots
internal import Solver
internal import SourcePolicies
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// A build on its coordinator, from its registration to its exporter response.
final class Build: BuildHandle {
    let request: BuildRequest
    /// Its name in the solver; see `SolverShell.Client.id`.
    let id: BuildID
    let progress: BuildProgress
    /// Marked as lost when the build migrates to another coordinator.
    let link = RequesterConnection()

    /// The remote caches that the build imports, without duplicates.
    private let caches = Mutex<(options: Set<CacheOption>, imports: [RemoteCacheImports])>(([], []))
    /// Tracks which request produced each result, for provenance.
    let requests: RequestLog
    /// The client's gateway containers.
    let containers = OpenContainers()
    let debugSnapshots: DebugSnapshots
    let proxy = BuildProxy()
    let usedRuns: Mutex<UsedRuns> = Mutex(UsedRuns())

    let node: Coordinator
    let keys: VertexKeys
    private let references = Mutex<[String: DefinitionGraph]>([:])
    private let count = Atomic(0)
    private let onEnd: @Sendable (Build) async -> Void
    let isOver = Atomic(false)
    private let exports = Mutex<[Int: [String: String]]>([:])
    private let exporters = Mutex<[PeerID]>([])
    /// Nil until writing has started.
    private let provenance = Mutex<Promise<[String: RecordedStatement]>?>(nil)
    /// Captured at the end of the build, for the history record.
    private let inputs = Mutex<InputRecording?>(nil)
    /// The most remote caches per build; a client may add some with each definition.
    private static let cachesMax = 256
    /// The timeout for provenance that only the history record needs.
    private static let recordTimeout = Duration.seconds(3)
    /// The memory of its graphs and warnings.
    private let memory: Charge
    /// Protects the blobs that the build has used from garbage collection until it ends.
    private let blobs: BlobLease
    /// The share of this node's disk that the build is charged to.
    let diskAccount: any DiskAccount
    /// The warnings about options that were shown; frontends repeat their options in many requests.
    private let optionWarnings = Mutex<Set<String>>([])
    /// The most such warnings per build.
    private static let optionWarningsMax = 64
    /// The reason why this node stopped the build; it fails if the build ends in another way.
    private let stopReason = Promise<String>()

    init(_ request: BuildRequest, id: BuildID, node: Coordinator, onEnd: @escaping @Sendable (Build) async -> Void) {
        self.request = request
        self.id = id
        self.node = node
        self.onEnd = onEnd
        progress = BuildProgress(logShare: node.shares.share(of: .logBytes, for: request.identity))
        memory = node.shares.share(of: .requestBytes, for: request.identity).charge()
        diskAccount = node.disk.account(of: request.identity.scope)
        blobs = node.blobs.lease(for: diskAccount)
        debugSnapshots = DebugSnapshots(LayerPins(node.snapshots))
        keys = VertexKeys(
            metadata: node.metadata.serving(request.identity), snapshots: node.snapshots,
            digestCache: node.buildKitDigests, session: request.session)
        requests = RequestLog(
            node.inputProvenance.call(
                to: request.frontend, attributes: request.attributes, inputs: request.inputs, by: request.identity))
    }

    var scopeLimits: ScopeLimits { ScopeLimits(of: request.identity.scope, in: node.settings.scopes) }

    func admit(_ options: OptionCheck) throws(BuildError) {
        if let denial = options.denial(in: request.identity.scope, scopeLimits) {
            request.auditDenial()
            throw BuildError(denial: denial)
        }
        for warning in options.warnings(in: request.identity.scope)
        where optionWarnings.withLock({ $0.count < Self.optionWarningsMax && $0.insert(warning).inserted }) {
            progress.warn("checking the build's options", warning)
        }
    }

    // MARK: Remote caches

    var imports: [RemoteCacheImports] { caches.withLock(\.imports) }
    var cacheBackends: CacheBackends {
        CacheBackends(
            registry: node.exports.runner.registry, session: request.session, scope: request.identity.scope,
            egress: request.identity.egress, settings: request.identity.settings, savedImages: node.savedImages)
    }

    /// Starts importing the caches that are new to the build; nil if there are none.
    ///
    /// Clients name the same caches for the build, for its frontend, and with each definition.
    func open(_ options: [CacheOption]) -> RemoteCacheImports? {
        caches.withLock { caches in
            let new = options.filter { caches.options.insert($0).inserted }
            guard !new.isEmpty else { return nil }
            let imports = RemoteCacheImports(new, for: self)
            caches.imports.append(imports)
            return imports
        }
    }

    /// Throws if the build may not import these caches too.
    func admit(_ caches: [CacheOption]) throws(BuildError) {
        guard self.caches.withLock({ $0.options.union(caches).count }) <= Self.cachesMax else {
            throw BuildError("a build can import at most \(Self.cachesMax) caches; use fewer --cache-from flags")
        }
        try admit(caches.reduce(into: OptionCheck()) { $0.add($1.attributes, of: .cache) })
    }

    func read(_ caches: [CacheOption]) async throws {
        try admit(caches)
        guard let imports = open(caches.withRules(in: request.identity.scope)) else { return }
        await node.solver.add(imports, to: id)
    }

    // MARK: References

    func load(_ definition: Pb_Definition, policies: [SourcePolicy]) async throws -> BuildReference {
        guard !definition.def.isEmpty else { return .scratch }
        let definition = request.usesProxyNetwork ? try definition.setting(proxyNetwork()) : definition
        var graph = try await untilStopped { [policy] in try await policy.evaluate(definition, policies) }
        // Checked before any lookup, so that a cached or shared result cannot bypass --allow.
        for vertex in graph.vertices {
            guard case .exec(let exec) = vertex.operation.op,
                let name = exec.requiredEntitlements.first(where: { !request.identity.entitlements.contains($0) })
            else { continue }
            throw BuildError("failed to load LLB: \(name) is not allowed; \(vertex.name) needs --allow \(name)")
        }
        var options = OptionCheck()
        for vertex in graph.vertices {
            options.add(vertex.operation)
            options.add(vertex.metadata)
        }
        try admit(options)
        graph.changeSources { $0.withRules(in: request.identity.scope) }
        // A probe only reads sources, and a dry run runs no step.
        if !request.isDryRun, graph.vertices.contains(where: { $0.source == nil }) { request.listing.list() }
        // The definition is kept in several forms, and each vertex has a state in the solver and in the progress.
        var bytes = 4 * (try definition.serializedData().count) + 1_024 * graph.vertices.count
        // Each result names the runs of its ancestors. The bound can be too high, so it is not held against teams.
        if node.settings.scopes.isUntrusted(request.identity.scope) {
            bytes += MemoryLayout<Lineage.Run>.stride * graph.ancestorCountBound
        }
        do throws(ShareExceeded) { try memory.add(bytes) } catch { throw BuildError("failed to load LLB: \(error)") }
        progress.announce(graph)
        let number = count.add(1, ordering: .relaxed).newValue
        let reference = BuildReference(id: "\(request.reference)-\(number)", definition: definition)
        references.withLock { $0[reference.id] = graph }
        requests.record(reference: reference.id)
        return reference
    }

    /// The graphs of all its references, by id.
    var graphs: [String: DefinitionGraph] { references.withLock(\.self) }

    func evaluate(_ reference: BuildReference) async throws {
        _ = try await untilStopped { try await self.tree(of: reference, lazily: true) }
    }

    /// Solves a reference and returns the snapshot, whose layers may be on other nodes or, with `lazily`, on none.
    func tree(of reference: BuildReference, lazily: Bool = false) async throws -> Assignment.Input {
        guard !reference.isScratch else {
            return Assignment.Input(chain: .scratch, holders: [.node(node.dialer.selfID)])
        }
        guard let graph = graph(of: reference), let target = graph.target else {
            throw BuildError("no such ref: \(reference.id)")
        }
        do {
            return try await node.solver.result(of: target, in: graph, for: id, lazily: lazily)
        } catch let error as SolveFailure {
            throw buildError(error)
        }
    }

    /// The graph of a reference; nil for scratch and for a reference of another build.
    func graph(of reference: BuildReference) -> DefinitionGraph? { references.withLock { $0[reference.id] } }

    func untilStopped<Value: Sendable>(
        _ body: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        do {
            return try await firstToEnd(
                { try await DiskWrite.charging(self.diskAccount, body) },
                or: { throw BuildError(try await self.stopReason.value) })
        } catch {
            // `body` may have failed first, as a consequence of the stop.
            guard let reason = try? stopReason.outcome?.get() else { throw error }
            throw BuildError(reason)
        }
    }

    /// Converts a failure, adding the source locations of its vertex.
    private func buildError(_ failure: SolveFailure) -> BuildError {
        let graphs = graphs.values
        let sources =
            graphs.lazy.compactMap { graph in
                graph.vertex(failure.vertex) == nil ? nil : graph.locations(of: failure.vertex)
            }.first { !$0.isEmpty } ?? []
        var error = BuildError(
            failure.failure.message, vertex: failure.vertex, exitCode: failure.failure.exitCode,
            sources: sources.map { BuildError.SourceLocation(info: $0.info, ranges: $0.ranges) })
        error.isCancelled = failure.failure.isCancelled
        error.step = graphs.lazy.compactMap { $0.vertex(failure.vertex) }.first.map { vertex in
            var step = BuildError.FailedStep(
                operation: vertex.operation, description: vertex.metadata.description_p,
                unreadInput: failure.failure.unreadInput)
            (step.inputIDs, step.mountIDs) = debugSnapshots.details(of: failure.failure, operation: vertex.operation)
            step.failedAction = failure.failure.action
            return step
        }
        return error
    }

    // MARK: Provenance

    func recordProvenance(of result: BuildResult) async throws -> [String: RecordedStatement] {
        try await provenance.withLock { $0 }?.value ?? [:]
    }

    /// Keeps the provenance that the client requested, by platform id, for the history record.
    func keep(provenance texts: [String: [UInt8]], _ predicateType: String, of result: BuildResult) {
        let kept = Promise<[String: RecordedStatement]>()
        kept.fulfil(Self.statements(texts, predicateType, of: result))
        provenance.withLock { $0 = kept }
    }

    private static func statements(
        _ texts: [String: [UInt8]], _ predicateType: String, of result: BuildResult
    ) -> [String: RecordedStatement] {
        texts.reduce(into: [:]) {
            $0[result.isMultiPlatform ? $1.key : ""] = RecordedStatement(
                predicateType: predicateType, predicate: $1.value)
        }
    }

    /// Starts writing provenance for the history record, unless the one that the client requested serves.
    ///
    /// A failure is ignored.
    private func startHistoryProvenance(of result: BuildResult) async {
        guard request.listing.isListed, provenance.withLock({ $0 == nil }),
            let write = try? await withTimeout(
                Self.recordTimeout, orThrow: CancellationError(),
                { try await ProvenanceWriter(build: self).recorded(of: result) })
        else { return }
        let written = Promise<[String: RecordedStatement]>()
        provenance.withLock { $0 = written }
        // Runs concurrently with the end of the build and the rest of its record, for which the client waits.
        BlockingThread.detach {
            written.fulfil(
                Self.statements((try? write()) ?? [:], ProvenanceOptions().version.predicateType, of: result))
        }
    }

    // MARK: Frontend

    func runFrontend(
        _ name: String, attributes: [String: String], inputs: [String: Pb_Definition]
    ) async throws -> BuildResult {
        let attributes = attributes.withRules(for: .frontend, in: request.identity.scope)
        // Provenance names the frontend that ran, also if the request names an image that it replaces.
        return try await recordingFrontend(FrontendRun.builtIn, attributes: attributes, inputs: inputs) {
            try await self.untilStopped {
                try await FrontendRun(build: self).run(name, attributes: attributes, inputs: inputs)
            }
        }
    }

    func recordingFrontend(
        _ name: String, attributes: [String: String], inputs: [String: Pb_Definition],
        _ body: () async throws -> BuildResult
    ) async throws -> BuildResult {
        let call = node.inputProvenance.call(to: name, attributes: attributes, inputs: inputs, by: request.identity)
        await addAccess(of: call)
        noteInputs(inputs)
        let result = try await requests.recording(call, body)
        let access = await node.solver.allAccess(of: id)
        node.inputProvenance.add(result, of: call, by: request.identity, access: access)
        // The build may have ended, and removed its entries, in the meantime.
        if isOver.load(ordering: .acquiring) { node.inputProvenance.forget(request.reference) }
        return result
    }

    /// Counts what comes with a request as read by this build.
    func addAccess(of call: RequestLog.Call) async {
        await node.solver.noteAccess(of: id) { $0.requests.formUnion(call.access) }
    }

    // MARK: Export and end

    func run(exporting result: BuildResult) async throws -> [String: String] {
        debugSnapshots.close()
        do {
            guard !request.isDryRun else { throw DryRunRefusal() }
            let response = try await untilStopped {
                let caches = try RemoteCacheExports(build: self)
                let scanned = try await SBOMScan(build: self).added(to: result, attributes: self.request.attributes)
                let response = try await Export(build: self, caches: caches).run(scanned)
                await self.noteRuns(of: scanned)
                async let recorded: Void = self.startHistoryProvenance(of: result)
                let cached = try await caches.run(result)
                await recorded
                return response.merging(cached) { own, _ in own }
            }
            if let error = await end() { throw error }
            return response.merging(usedRunsResponse) { $1 }
        } catch {
            await end(failure: error is CancellationError ? BuildError.cancelledMessage : "\(error)")
            throw error
        }
    }

    func finishDryRun(_ outcome: Result<BuildResult, any Error>) async throws -> DryRunReport {
        guard request.isDryRun else { throw BuildError("build \(request.reference) is not a dry run") }
        let report = try await untilStopped { [self] in
            let isComplete = await !node.solver.hasRefused
            // A frontend may report a refusal in its own words, or ignore it.
            if let result = isComplete ? try outcome.get() : try? outcome.get() {
                let scanned = try await SBOMScan(build: self).added(to: result, attributes: request.attributes)
                _ = try await scanned.allReferences.concurrentMap { reference in
                    do { try await self.evaluate(reference) } catch is DryRunRefusal {}
                }
            }
            return try await node.solver.dryRunReport(isComplete: isComplete)
        }
        await end()
        return report
    }

    var exportResponses: [Int: [String: String]] { exports.withLock(\.self) }

    func recordExport(_ index: Int, _ response: [String: String]) { exports.withLock { $0[index] = response } }

    var exportNodes: [PeerID] { exporters.withLock(\.self) }

    func recordExport(at node: PeerID) { exporters.withLock { $0.append(node) } }

    func abandon(reason: String) async { await end(failure: reason) }

    func handOver() async {
        link.markLost()
        await stop(reason: "node \(node.dialer.name(of: node.dialer.selfID)) is draining and has migrated the build")
    }

    /// Ends the build on the node's initiative; the client gets `reason` as its error.
    func stop(reason: String) async {
        stopReason.fulfil(reason)
        await end(failure: reason)
    }

    /// Stops everything that the build runs, and only then waits for it, for a limited time.
    ///
    /// Nothing that a client can delay may be awaited before the solver has ended the build.
    ///
    /// - Returns: an error if later builds may get the results that this one has replaced.
    @discardableResult
    private func end(failure: String? = nil) async -> BuildError? {
        guard !isOver.exchange(true, ordering: .acquiringAndReleasing) else { return nil }
        proxy.policy.withLock { $0 = nil }
        let releases = containers.end()
        debugSnapshots.end()
        await closeTimeline(failure: failure)
        if request.listing.isListed || request.isDryRun {
            let recording = await InputRecording(of: self)
            inputs.withLock { $0 = recording }
        }
        // A task of its own, because the end of the build's calls may cancel the caller.
        let error = await Task {
            let error = await node.solver.end(id, hasSucceeded: failure == nil) { [self] in
                // Ends the exports and the client's remaining calls.
                stopReason.fail(CancellationError())
                progress.closeOpenVertices()
            }
            await OpenContainers.wait(for: releases, hasFailed: failure != nil)
            return error
        }.value
        node.inputProvenance.forget(request.reference)
        blobs.end()
        memory.end()
        progress.log.end()
        await onEnd(self)
        return error
    }

    /// Must be read before `recordInputs`, which releases the recording.
    var recordedLineage: [UInt8]? { inputs.withLock { $0?.lineage.encoded } }

    func recordInputs() async -> RecordedInputs? {
        guard let recording = inputs.withLock({ $0.take() }) else { return nil }
        return try? await Computation.run(for: diskAccount) { recording.recorded() }
    }

    func events() -> AsyncStream<BuildEvent> { progress.log.events() }

    /// Shows a warning, unless it exceeds the scope's share of memory.
    func warn(_ warning: BuildWarning) async {
        let texts = ([warning.short, warning.url] + warning.detail).reduce(0) { $0 + $1.utf8.count + 32 }
        let source = (try? warning.source?.serializedData().count) ?? 0
        guard (try? memory.add(1_024 + texts + source + 64 * warning.ranges.count)) != nil else { return }
        progress.log.append(.warning(warning))
    }
}
