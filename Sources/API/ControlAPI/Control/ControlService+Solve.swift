internal import Authorization
internal import ClusterModel
internal import Foundation
internal import GRPCCore
internal import Interfaces
internal import LLB
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// `Control.Solve`.
extension ControlService {
    /// The time after which a build is listed although it has done no more than a probe, which takes milliseconds.
    private static let probeTimeout = Duration.seconds(10)
    /// The interval at which a build renews the reservation of its reference.
    private static let reservationInterval = Duration.seconds(30)

    func solve(
        request: ServerRequest<Moby_Buildkit_V1_SolveRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_SolveResponse> {
        // Any other reference could be neither recorded nor cancelled.
        guard !request.message.ref.isEmpty, HistoryEntry.isReference(request.message.ref) else {
            throw RPCError(
                code: .invalidArgument,
                message: "Solve needs a Ref of 1 to \(HistoryEntry.referenceBytesMax) printable characters")
        }
        // The solver repeats it in the name of each vertex.
        guard request.message.session.utf8.count <= HistoryEntry.referenceBytesMax else {
            throw RPCError(
                code: .invalidArgument,
                message: "Solve needs a Session of at most \(HistoryEntry.referenceBytesMax) bytes")
        }
        // An administrator must be able to read it in a list, and to type it.
        guard try context.client.scope.isRoot || request.message.ref.utf8.allSatisfy({ (0x21...0x7E).contains($0) })
        else {
            throw RPCError(code: .invalidArgument, message: "in a scope, Solve needs a Ref in ASCII without spaces")
        }
        var traits = ClientTraits(headerValues: Array(request.metadata[stringValues: ClientTraits.header]))
        traits.isRemote = context.isRemote
        traits.attempt = request.metadata[stringValues: ClientTraits.attemptHeader].first { !$0.isEmpty }
        let client = traits
        let isDryRun = request.metadata[stringValues: DryRunReport.header].contains { _ in true }
        let listing = BuildListing(isListed: !isDryRun && !Self.mayBeProbe(request.message))
        return try await telemetry.around(request, context, listing) { steps in
            try await solve(request.message, of: client, isDryRun: isDryRun, listing, context, &steps)
        }
    }

    /// Whether the client asks for a build without a trace, and for no export.
    private static func mayBeProbe(_ request: Moby_Buildkit_V1_SolveRequest) -> Bool {
        request.internal && exporters(request).isEmpty && !request.enableSessionExporter
            && request.cache.exports.isEmpty
    }

    /// Runs the build, and stores its step counts in `steps` whether or not it succeeds.
    private func solve(
        _ request: Moby_Buildkit_V1_SolveRequest, of client: ClientTraits, isDryRun: Bool, _ listing: BuildListing,
        _ context: ServerContext, _ steps: inout StepCounts?
    ) async throws -> ServerResponse<Moby_Buildkit_V1_SolveResponse> {
        let (caller, viewer) = (try context.client, try context.viewer)
        let build = ActiveBuild(
            reference: request.ref, client: caller, cacheScope: caller.scope(of: request), session: request.session,
            attempt: client.attempt, inputs: request.frontendInputs,
            hasExporters: !Self.exporters(request).isEmpty || request.enableSessionExporter)
        do { try builds.register(build) } catch {
            _ = try? await builds.build(request.ref, within: .zero) { viewer.mayAccess($0.cacheScope) }
            throw error
        }
        do {
            let response = try await cancelledByClient(context, shutdown, onCancel: { await Self.abandon(build) }) {
                try checkScope(of: request, as: build, viewer)
                if listing.isListed { try await checkReference(of: build, viewer) }
                return try await withThrowingTaskGroup(of: Void.self) { group in
                    defer { group.cancelAll() }
                    group.addTask { try await cancelWhenRevoked(build) }
                    group.addTask { try await keepVisible(build, listing, viewer) }
                    return try await build.unlessCancelled {
                        try await solve(request, of: client, isDryRun: isDryRun, listing, viewer, as: build)
                    }
                }
            }
            listing.close()
            steps = await build.recording?.finish(nil)
            finish(build, with: CancellationError())
            return ServerResponse(message: .with { $0.exporterResponse = response })
        } catch {
            if (error as? BuildError)?.isDenial == true { try? context.viewer.auditDenial() }
            listing.close()
            // Outside the task that the client can cancel, because a cancelled build gets a record too.
            let isInterrupted = (shutdown.hasBegun || build.isHandedOver) && !build.isCancelled
            steps = await build.recording?.finish(error, isInterrupted: isInterrupted)
            finish(build, with: error)
            throw ErrorStatus.rpcError(for: error)
        }
    }

    /// Cancels the build once its client is revoked.
    private func cancelWhenRevoked(_ build: ActiveBuild) async throws {
        guard build.client != .unauthenticatedAdmin else { return }
        try await cluster.waitUntilRevoked(build.client.name)
        build.cancel(reason: build.client.revocation)
    }

    /// Lists a probe that lasts too long, and cancels a build whose record that of another scope hides.
    private func keepVisible(_ build: ActiveBuild, _ listing: BuildListing, _ viewer: BuildViewer) async throws {
        if try await withTimeout(Self.probeTimeout, { try await build.waitUntilRecorded() }) == nil { listing.list() }
        try await build.waitUntilRecorded()
        // The reference of a probe was not checked, and the nodes that keep the reservation may change.
        // Only clusters with authentication need that of the root scope at once, so short builds save the calls.
        if build.cacheScope.isRoot, build.client == .unauthenticatedAdmin {
            try await Task.sleep(for: Self.reservationInterval)
        }
        while true {
            if build.cacheScope.isRoot { _ = await history.reserve(build.reference, for: .root) }
            do { try await checkReference(of: build, viewer) } catch { return build.cancel(reason: error.message) }
            try await Task.sleep(for: Self.reservationInterval)
        }
    }

    /// Rejects a build that asks for a scope outside its client's.
    private func checkScope(
        of request: Moby_Buildkit_V1_SolveRequest, as build: ActiveBuild, _ viewer: BuildViewer
    ) throws {
        // An invalid scope is an error, but not a denial.
        _ = try CacheScope.root.narrowed(by: request.frontendAttrs)
        do { _ = try build.client.scope.narrowed(by: request.frontendAttrs) } catch {
            viewer.auditDenial()
            throw error
        }
    }

    /// Rejects a build whose reference belongs to another scope.
    private func checkReference(of build: ActiveBuild, _ viewer: BuildViewer) async throws(BuildError) {
        // Clients of the root scope may replace any record, so their builds do not wait for the peers.
        guard !build.cacheScope.isRoot, let owner = await history.reserve(build.reference, for: build.cacheScope),
            owner != build.cacheScope
        else { return }
        viewer.auditDenial()
        throw BuildError("the build reference \(build.reference) is in use; start the build again with a new one")
    }

    private func solve(
        _ request: Moby_Buildkit_V1_SolveRequest, of client: ClientTraits, isDryRun: Bool, _ listing: BuildListing,
        _ viewer: BuildViewer, as build: ActiveBuild
    ) async throws -> [String: String] {
        let caller = build.client
        var identity = BuildIdentity(
            id: BuildID(request.ref), priority: try BuildPriority(attributes: request.frontendAttrs),
            entitlements: Set(request.entitlements.map { Entitlement($0) }))
        identity.scope = build.cacheScope
        identity.client = caller.verifiedName
        var wanted = BuildRequest(identity)
        if !request.session.isEmpty {
            let id: String = request.session
            wanted.session = try await sessions.open(id, of: caller, viewer) ?? MissingSession(id: id)
        }
        wanted.findSession = { [sessions] id in try await sessions.open(id, of: caller, viewer) }
        wanted.frontend = FrontendName.resolved(request.frontend, attributes: request.frontendAttrs)
        wanted.attributes = request.frontendAttrs
        wanted.inputs = request.frontendInputs
        wanted.exporters = Self.exporters(request)
        wanted.usesSessionExporter = request.enableSessionExporter
        wanted.sourcePolicies = try SourcePolicyMessage.policies([request.sourcePolicy])
        wanted.policySession = request.sourcePolicySession
        wanted.cacheImports = request.cache.imports.map { CacheOption(type: $0.type, attributes: $0.attrs) }
        for cache in try FrontendCacheOptions.imports(request.frontendAttrs) where !wanted.cacheImports.contains(cache)
        {
            wanted.cacheImports.append(cache)
        }
        wanted.cacheExports = request.cache.exports.map { CacheOption(type: $0.type, attributes: $0.attrs) }
        wanted.client = client
        wanted.options = OptionCheck(request)
        wanted.auditDenial = viewer.auditDenial
        wanted.listing = listing
        wanted.isDryRun = isDryRun
        wanted.usesProxyNetwork = request.proxyNetwork
        wanted.compatibility = try CompatibilityVersion(requested: request.compatibilityVersion)
        let handle = try await backend.beginBuild(wanted)
        listing.whenListed { [wanted, frontend = request.frontend] in
            build.record(HistoryRecording(wanted, frontend: frontend, handle, in: history, logger: logger))
        }
        build.begin(handle)
        do {
            if client.hasFailedOver, let reason = builds.cancellationReason(of: build) {
                build.cancel(reason: reason)
                throw CancellationError()
            }
            if isDryRun { return try await dryRun(request, viewer, build, handle) }
            return try await Self.whileResponsive(wanted.session) {
                let result = try await body(of: request, build: build, handle: handle)
                // A client can return a result although its calls have failed.
                guard !build.isCancelled else { throw CancellationError() }
                build.recording?.observe(result)
                // The client may inspect the result before it chooses exporters.
                for reference in result.allReferences { build.expose(reference) }
                return try await handle.run(exporting: result)
            }
        } catch {
            await handle.abandon(reason: error is CancellationError ? BuildError.cancelledMessage : "\(error)")
            throw error
        }
    }

    /// Ends a build whose client stops answering, because a cut connection can stay open for minutes.
    private static func whileResponsive(
        _ session: (any ClientSession)?, _ build: @escaping @Sendable () async throws -> [String: String]
    ) async throws -> [String: String] {
        guard let session = session as? TunneledSession else { return try await build() }
        return try await firstToEnd(build) { throw try await session.unresponsive.value }
    }

    /// Returns an exporter response that has only the report of a dry run.
    private func dryRun(
        _ request: Moby_Buildkit_V1_SolveRequest, _ viewer: BuildViewer, _ build: ActiveBuild, _ handle: any BuildHandle
    ) async throws -> [String: String] {
        let outcome: Result<BuildResult, any Error>
        do { outcome = .success(try await body(of: request, build: build, handle: handle)) } catch {
            outcome = .failure(error)
        }
        var report = try await handle.finishDryRun(outcome)
        await CacheMissQuery(history: VisibleHistory(history, to: viewer)).addReasons(
            to: &report, inputs: handle.recordInputs(), attributes: request.frontendAttrs, in: build.cacheScope)
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes]
        return [DryRunReport.key: String(decoding: try encoder.encode(report), as: UTF8.self)]
    }

    /// Produces the result to export: from the request's frontend or definition, or from the client's gateway calls.
    private func body(
        of request: Moby_Buildkit_V1_SolveRequest, build: ActiveBuild, handle: any BuildHandle
    ) async throws -> BuildResult {
        if !request.frontend.isEmpty {
            return try await FrontendRunner(backend: backend, shutdown: shutdown).run(
                request.frontend, attributes: request.frontendAttrs, inputs: request.frontendInputs, for: build, handle)
        }
        // An empty definition is the empty file system; only a request without a definition uses the gateway.
        if request.hasDefinition {
            return BuildResult(references: .single(try await handle.load(request.definition, policies: [])))
        }
        return try await handle.untilStopped { try await build.returnedResult }
    }

    private func finish(_ build: ActiveBuild, with error: any Error) {
        build.end(error)
        builds.remove(build, after: BuildRegistry.finishedBuildTTL)
    }

    /// Stops a build whose client has disconnected.
    ///
    /// A build that has not started is stopped by its task's cancellation.
    private static func abandon(_ build: ActiveBuild) async {
        await build.handleIfBegun?.abandon(reason: BuildError.cancelledMessage)
    }

    private static func exporters(_ request: Moby_Buildkit_V1_SolveRequest) -> [ExporterRequest] {
        if !request.exporters.isEmpty {
            return request.exporters.map { ExporterRequest(type: ExporterType($0.type), attributes: $0.attrs) }
        }
        guard !request.exporterDeprecated.isEmpty else { return [] }
        let type = ExporterType(request.exporterDeprecated)
        return [ExporterRequest(type: type, attributes: request.exporterAttrsDeprecated)]
    }
}

extension ClientIdentity {
    /// The scope of a build that this client requests; its own if the request names one that it may not use.
    func scope(of request: Moby_Buildkit_V1_SolveRequest) -> CacheScope {
        (try? scope.narrowed(by: request.frontendAttrs)) ?? scope
    }
}

/// Parses the cache imports in frontend options.
///
/// BuildKit's frontends read them there, from before requests had a field for them, and some clients still use nothing
/// else.
enum FrontendCacheOptions {
    /// An entry of `cache-imports`, as Go writes it.
    private struct Entry: Decodable {
        var `Type`: String
        var Attrs: [String: String]?
    }

    /// Parses `cache-imports`, a JSON list, and `cache-from`, a comma-separated list of images.
    ///
    /// - Throws: `BuildError` for invalid JSON.
    static func imports(_ attributes: [String: String]) throws(BuildError) -> [CacheOption] {
        var imports: [CacheOption] = []
        if let list = attributes["cache-imports"], !list.isEmpty {
            guard let entries = try? JSONDecoder().decode([Entry].self, from: Data(list.utf8)) else {
                // The text is not quoted, because it may contain passwords.
                throw BuildError(
                    "failed to unmarshal cache-imports: its \(list.utf8.count) bytes are not a JSON list of caches")
            }
            imports = entries.map { CacheOption(type: $0.Type, attributes: $0.Attrs ?? [:]) }
        }
        let names = (attributes["cache-from"] ?? "").split(separator: ",").map {
            $0.trimmingCharacters(in: .whitespaces)
        }
        return imports
            + names.filter { !$0.isEmpty }.map { CacheOption(type: "registry", attributes: ["ref": $0]) }
    }
}
