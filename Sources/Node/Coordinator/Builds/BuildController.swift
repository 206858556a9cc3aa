internal import Admission
internal import Authorization
internal import CacheMap
package import CacheMounts
package import Cluster
package import ClusterCache
package import ClusterModel
package import DashboardModel
internal import DockerfileFrontend
internal import Execution
internal import Gossip
internal import ImageSource
package import Interfaces
package import OCI
internal import Processes
internal import Provenance
internal import Scheduler
internal import Solver
internal import Synchronization
internal import Tasks
internal import Telemetry
package import Transfer
internal import Worker

/// Tracks the builds that this node coordinates: the running ones, and reports of the last finished ones.
package final class BuildController: BuildBackend, NodeComponent {
    /// The number of reports of finished builds that are kept for `explain`.
    private static let reportsMax = 100

    private struct State {
        var running: [String: Build] = [:]
        /// The reason why new builds are rejected; nil while they are accepted.
        var stopReason: String?
        var reports: [(report: BuildReport, scope: CacheScope)] = []
    }

    /// Computed on each call, because devices, emulators and peers change while the node runs.
    package var worker: WorkerDescription {
        var worker = description
        worker.devices = devices()
        worker.platforms = defaultPlatform.leading(
            description.platforms + scheduler.platforms.filter { !description.platforms.contains($0) },
            applied: settings.current.defaultPlatform)
        return worker
    }

    package var shares: NodeShares { coordinator.shares }

    private let description: WorkerDescription
    private let defaultPlatform: DefaultPlatform
    private let devices: @Sendable () -> [WorkerDescription.Device]
    private let settings: LiveSetting<Coordinator.Settings>
    private let catchUpWithSettings: @Sendable () async throws -> Void
    let coordinator: Coordinator
    /// The node's name in reports.
    private let name: String
    private let state = Mutex(State())
    private let attempts = Atomic(0)
    private let scheduler: SchedulerShell
    private let checkpointed: (stores: NodeStores, mounts: ClusterMounts)?
    private let observer: any BuildObserver
    private let usage: ScopeUsageCounters
    private let jobs: TaskRegistry

    /// `worker` describes the node to clients, and `devices` returns the devices that are currently available.
    ///
    /// `catchUpWithSettings` waits if the node may have missed a change of `settings`, and throws if it cannot use them. `checkpointed` has what is replicated for
    /// the failover of running builds; it is nil if that is disabled.
    package init(
        coordinator: Coordinator, scheduler: SchedulerShell, name: String, worker: WorkerDescription,
        defaultPlatform: DefaultPlatform, checkpointed: (stores: NodeStores, mounts: ClusterMounts)?,
        observer: any BuildObserver,
        usage: ScopeUsageCounters, jobs: TaskRegistry, settings: LiveSetting<Coordinator.Settings>,
        catchUpWithSettings: @escaping @Sendable () async throws -> Void,
        devices: @escaping @Sendable () -> [WorkerDescription.Device]
    ) {
        var described = worker
        described.dockerfileVersion = DockerfileBuild.version
        description = described
        self.defaultPlatform = defaultPlatform
        self.coordinator = coordinator
        self.scheduler = scheduler
        self.name = name
        self.checkpointed = checkpointed
        self.observer = observer
        self.usage = usage
        self.jobs = jobs
        self.devices = devices
        self.settings = settings
        self.catchUpWithSettings = catchUpWithSettings
    }

    /// Registers a build without running anything.
    ///
    /// - Throws: `BuildError` if no node allows one of its entitlements, its reference is in use, an option is invalid,
    ///   or the node is stopping or the client's share of builds is used up.
    package func beginBuild(_ request: BuildRequest) async throws -> any BuildHandle {
        var request = request
        try await catchUpWithSettings()
        var node = coordinator
        node.settings = settings.current
        let scopes: ScopePolicies = node.settings.scopes
        request.identity.settings = node.settings.id
        let scopeLimits = try admit(&request.identity, under: scopes)
        request.dropOptionsWithoutRules()
        request.identity.secretSharingScopes = Set(
            request.identity.scope.readable.dropFirst().filter(scopes.sharesSecretResults))
        // `security.insecure` and `network.host` need a node that allows them; devices only the client's consent.
        for name in request.identity.entitlements.sorted()
        where !name.isDevice && !scheduler.isAllowed(name) {
            var constraints = PlacementConstraints()
            constraints.entitlements = NodeCapabilities.restrictedEntitlements.filter { $0 == name }
            let reason = await scheduler.explain(constraints, hasRun: false, reported: [:]).map { ": " + $0 } ?? ""
            throw BuildError("granting entitlement \(name) is not allowed by build daemon configuration" + reason)
        }
        let project = "\(request.attributes["vcs:source"] ?? "") \(BuildName.of(request))"
        request.identity.project = Digest.of(project.utf8).firstWord
        request.identity.egress = scopes.egressRules(of: request.identity.scope)
        request.usesProxyNetwork = request.usesProxyNetwork || coordinator.containers.steps.requiresProxy
        _ = try ProvenanceWriter.options(of: request)
        _ = try SBOMScan.request(request.attributes)
        var limits = try BuildLimits(options: request.attributes)
        limits.scope = scopeLimits
        await defaultPlatform.settle()
        node.settings.platforms = defaultPlatform.leading(
            node.settings.platforms, applied: node.settings.defaultPlatform)
        let id = BuildID("\(attempts.add(1, ordering: .relaxed).newValue) \(request.reference)")
        if request.isDryRun { node.solver = node.solver.forDryRun(of: id) }
        let charge: Charge
        do throws(ShareExceeded) { charge = try shares.share(of: .builds, for: request.identity).take() } catch {
            throw BuildError("\(name) cannot start the build: \(error)")
        }
        let build = Build(request, id: id, node: node) { [weak self] build in
            charge.end()
            self?.ended(build)
        }
        try build.admit(request.options)
        for text in BuildOption.misspellings(in: request.attributes).prefix(BuildOption.names.count) {
            build.progress.warn("checking the build's options", text)
        }
        try build.admit(request.cacheImports)
        if build.isShown, let link = await observer.link(to: request.reference, isClientRemote: request.client.isRemote)
        {
            build.progress.keep(link: link)
        }
        let isNew = try state.withLock { state in
            if let reason = state.stopReason { throw BuildError(reason) }
            guard state.running[request.reference] == nil else { return false }
            state.running[request.reference] = build
            return true
        }
        guard isNew else { throw BuildError("build \(request.reference) is already running") }
        let imports = build.open(request.cacheImports)
        var identity = request.identity
        let scopeTTLs: [Duration] = scopes.applying(to: identity.scope).map(\.policy.cacheTTL)
        // Only the client knows the time spent at earlier coordinators, and it must not be able to extend a TTL.
        identity.expiry = CacheExpiry(
            shortestOf: [node.settings.cacheTTL] + scopeTTLs + [limits.cacheTTL], started: UnixTime.now())
        await node.solver.begin(
            SolverShell.Client(
                id: id, identity: identity, session: request.session, progress: build.progress,
                findSession: request.findSession, imports: imports.map { [$0] } ?? [],
                debugSnapshots: build.debugSnapshots, proxy: build.proxy,
                antiAffinity: StepAntiAffinity(options: request.attributes),
                ignoresCache: request.attributes["no-cache"] == "", limits: limits, diskAccount: build.diskAccount,
                traits: request.client,
                link: build.link,
                checkpoints: checkpoints(of: request),
                crashes: crashes(of: build), export: Export.expected(by: request, at: coordinator)))
        await build.addAccess(of: build.requests.root)
        stopAtTimeout(build, limits)
        return build
    }

    /// Checks a build against its cache scope, and applies and returns the scope's limits.
    private func admit(_ identity: inout BuildIdentity, under scopes: ScopePolicies) throws(BuildError) -> ScopeLimits {
        // The coordinator has the build's session, and with it all secrets.
        if coordinator.containers.capabilities.isReservedForUntrusted,
            !scopes.isUntrusted(identity.scope)
        {
            throw BuildError(
                denial: "permission denied: node \(name) is reserved for untrusted builds by --untrusted-nodes, and "
                    + "scope \(identity.scope) is trusted; connect to another node")
        }
        let limits = ScopeLimits(of: identity.scope, in: scopes)
        if let denial = limits.denial(of: identity) { throw BuildError(denial: denial) }
        limits.restrict(&identity)
        return limits
    }

    package func revoke(_ selection: ResultSelection) async -> (generation: Int64, failure: String?) {
        let records = coordinator.solver.records
        let (generation, failure) = await records.invalidations.revoke(selection)
        let problem = await records.bucket?.storeRemovals()
        return (generation, failure ?? problem.map { "it is not durable yet: \($0)" })
    }

    package func manifest(of layer: Digest, from holders: [PeerID]) async -> LayerManifest? {
        let tree: Assignment.Input = Assignment.Input(
            chain: LayerChain([LayerDescriptor(id: layer, bytes: 0)]), holders: holders.map(Holder.node))
        return try? await coordinator.fetcher.forReplication.manifests(of: tree).first
    }

    package func isPublic(_ image: Reference, in scope: CacheScope) async -> Bool {
        await coordinator.metadata.images.isPublic(image, in: scope)
    }

    private func checkpoints(of request: BuildRequest) -> CheckpointReplicator? {
        guard request.client.hasOtherNodes, let (stores, mounts) = checkpointed else { return nil }
        return CheckpointReplicator(
            build: request.reference, stores: stores, mounts: mounts, dialer: coordinator.dialer, jobs: jobs)
    }

    private func crashes(of build: Build) -> StepCrashes {
        let client = build.request.client
        return StepCrashes(coordinator: coordinator.dialer.selfID, earlier: client.crashes) {
            [log = build.progress.log] attempt, counts in
            guard client.hasOtherNodes else { return }
            let status = VertexStatus(
                id: attempt.text, vertex: Digest.of([]), name: StepAttempt.statusName, current: counts ? 1 : 0,
                timestamp: UnixTime.now())
            log.append(.status(status))
        }
    }

    /// Fails the build when it has run for the timeout of its client or scope, here and at its earlier coordinators.
    private func stopAtTimeout(_ build: Build, _ limits: BuildLimits) {
        guard let timeout = [limits.timeout, limits.scope.buildTimeout].compactMap(\.self).min() else { return }
        let setting =
            timeout == limits.scope.buildTimeout
            ? "have an administrator raise build-timeout of scope \(build.request.identity.scope)"
            : "raise --timeout (build argument PEERBUILD_TIMEOUT)"
        jobs.start(Self.timeoutJob(of: build), for: .current) {
            // The client reports the earlier time, and must not gain any by it.
            guard (try? await Task.sleep(for: timeout - max(.zero, build.request.client.elapsed))) != nil else {
                return
            }
            let steps: [String] = build.progress.runningSteps
            let rest: String = steps.count > 1 ? " and \(steps.count - 1) more" : ""
            let place: String = steps.first.map { ", in the step \($0.prefix(200))\(rest)" } ?? ""
            await build.stop(
                reason: "the build ran longer than its timeout of \(timeout.components.seconds) s\(place); "
                    + "if it does not hang, \(setting)")
        }
    }

    private static func timeoutJob(of build: Build) -> String { "timeout of build " + build.request.reference }

    package var hasBuilds: Bool { state.withLock { !$0.running.isEmpty } }

    /// The running builds, for the dashboard.
    package var timelines: [BuildTimeline] { state.withLock { Array($0.running.values) }.compactMap(\.timeline) }

    private func ended(_ build: Build) {
        jobs.cancel(Self.timeoutJob(of: build))
        if let timeline = build.timeline { observer.ended(timeline) }
        state.withLock { $0.running[build.request.reference] = nil }
        guard build.request.listing.isListed, !build.request.isDryRun else { return }
        jobs.start { Heap.trimIfBusy() }
        let report = build.report
        let cached = build.progress.view(reference: report.reference, coordinator: name).cached
        usage.add(ScopeUsage(cacheHits: UInt64(cached)), to: build.request.identity.scope)
        coordinator.solver.records.meters.update { meters in
            meters.stepsSavedByCache += UInt64(cached)
            meters.stepsSavedByDeduplication += UInt64(report.vertices.count { $0.outcome == .merged })
        }
        state.withLock { state in
            state.reports.append((report, build.request.identity.scope))
            if state.reports.count > Self.reportsMax { state.reports.removeFirst() }
        }
    }

    /// Fails all builds, and rejects new ones.
    package func stop(leaving: Bool) async {
        let reason = "node \(name) is stopping; submit the build again to another node"
        let running = state.withLock { state in
            state.stopReason = reason
            return Array(state.running.values)
        }
        for build in running { await build.stop(reason: reason) }
    }

    /// The running builds, oldest first, without clients' probes.
    package func views(for viewer: BuildViewer) -> [BuildView] {
        let running = state.withLock { Array($0.running.values) }.filter { viewer.sees($0.request.identity.scope) }
        return running.filter(\.request.listing.isListed).sorted { $0.progress.started < $1.progress.started }.map {
            var view = $0.progress.view(reference: $0.request.reference, coordinator: name)
            view.scope = $0.request.identity.scope.description
            view.identity = ClientIdentity.escaped($0.request.identity.client)
            return view
        }
    }

    /// Returns the placement report of a build, by default of the one that finished last.
    package func report(of reference: String?, for viewer: BuildViewer = .unrestricted) -> BuildReport? {
        state.withLock { state in
            guard let reference, !reference.isEmpty else { return state.reports.last { viewer.sees($0.scope) }?.report }
            if let running = state.running[reference], viewer.mayAccess(running.request.identity.scope) {
                return running.report
            }
            return state.reports.last { $0.report.reference == reference && viewer.mayAccess($0.scope) }?.report
        }
    }
}
