internal import Admission
internal import Authorization
package import Cluster
package import ClusterCache
internal import ClusterModel
internal import DockerfileFrontend
package import Execution
internal import Interfaces
internal import LLB
internal import OCI
internal import Synchronization
internal import Tasks
package import Worker

/// What gateway containers need to run next to a node's steps.
package struct ContainerHost: Sendable {
    let steps: ContainerExecutor
    let capabilities: LocalCapabilities
    let health: RuntimeHealth
    let usage: ScopeUsageCounters
    let jobs: TaskRegistry

    package init(
        steps: ContainerExecutor, capabilities: LocalCapabilities, health: RuntimeHealth, usage: ScopeUsageCounters,
        jobs: TaskRegistry
    ) {
        self.steps = steps
        self.capabilities = capabilities
        self.health = health
        self.usage = usage
        self.jobs = jobs
    }
}

/// Gateway containers.
///
/// They run on the coordinator, wherever their mounts were built.
extension Build {
    func newContainer(_ wanted: ContainerRequest) async throws -> any BuildContainer {
        if request.isDryRun, !wanted.isFrontend { throw await node.solver.refusal() }
        // The API has checked the options.
        if let denial = node.containers.capabilities.denial(ofProgramIn: request.identity),
            !isDockerfileFrontend(wanted)
        {
            throw BuildError(
                "frontend images and gateway containers run on the build's coordinator, but \(denial); "
                    + "connect to such a node")
        }
        request.listing.list()
        return try await untilStopped { [self] in
            let held = LayerPins(node.snapshots)
            do { return try await openContainer(wanted, in: held) } catch {
                held.release()
                throw error
            }
        }
    }

    /// Whether a container is a release of `docker/dockerfile`, which like the built-in frontend only reads the build.
    ///
    /// The graph has the image that named contexts and source policies have left. The config chooses the program,
    /// so it must be from the same repository.
    private func isDockerfileFrontend(_ container: ContainerRequest) -> Bool {
        guard container.isFrontend, container.mounts.count == 1, case .reference(let root) = container.mounts[0].tree,
            let vertices = graph(of: root)?.vertices, vertices.count == 1, let name = vertices[0].source?.imageName,
            let image = try? Reference(parsing: name)
        else { return false }
        return DockerfileBuild.repositories.contains(image.name) && container.configRepository == image.name
    }

    private func openContainer(_ wanted: ContainerRequest, in held: LayerPins) async throws -> GatewayContainer {
        if !wanted.isFrontend {
            // Its writes to cache mounts reach other nodes.
            try await node.containers.health.requireSelfTest(forContainer: true)
            await node.solver.noteAccess(of: id) { $0.hasContainer = true }
        }
        var trees: [LayerChain?] = []
        for mount in wanted.mounts {
            switch mount.tree {
            case .none: trees.append(nil)
            case .reference(let reference):
                trees.append(reference.isScratch ? nil : try await readTree(of: reference, in: held))
            case .ofFailure(let id): trees.append(try await debugSnapshots.localTree(id, in: held, node.fetcher))
            }
        }
        let share = node.shares.share(of: .containers, for: request.identity)
        let charge = try await share.waitForOne(within: OpenContainers.timeout) {
            BuildError("cannot start a container: \($0)")
        }
        // The build may have entitlements that only other nodes allow.
        var identity = request.identity
        identity.entitlements = identity.entitlements.filter {
            !NodeCapabilities.restrictedEntitlements.contains($0)
                || node.containers.capabilities.entitlements.contains($0)
        }
        var context = OperationContext(session: request.session, build: identity)
        context.diskLimit = await node.disk.stepLimit
        context.reportCPUTime = node.containers.usage.cpuCounter(of: identity.scope)
        if request.usesProxyNetwork {
            let own: [any StepSession] = [ProxySession(vertex: nil) { [proxy] in [proxy] }]
            let sessions = (context.session.map { [$0] } ?? []) + own
            context.session = SharedSession { sessions }
        }
        let container = try await node.containers.steps.openContainer(
            wanted, trees: trees, context: context, proxy: proxyNetwork(), charge: charge
        ) {
            [containers] container in
            held.release()
            containers.remove(container)
        }
        guard containers.add(container) else {
            try? await container.release()
            throw BuildError(
                "the build has ended, or has \(OpenContainers.containersMax) containers already; release unused ones")
        }
        node.containers.jobs.start { await container.serveAgents() }
        return container
    }
}

/// The gateway containers that a build's client has created and not released.
final class OpenContainers: Sendable {
    /// Each container holds mounts, and one that the client forgets stays until the build ends.
    static let containersMax = 64

    /// The longest wait for the scope's share of containers; a bake starts the frontends of all its targets at once.
    static let timeout = Duration.seconds(300)

    /// How long the end of a build waits for its containers, whose cache mounts may be locked by any step.
    private static let releaseTimeouts = (succeeded: Duration.seconds(30), failed: Duration.seconds(5))

    private struct State {
        var containers: [ObjectIdentifier: GatewayContainer] = [:]
        var isOver = false
    }

    private let state = Mutex(State())

    /// Tracks a container until `end`; false if there are too many or the build has ended.
    func add(_ container: GatewayContainer) -> Bool {
        state.withLock { state in
            guard !state.isOver, state.containers.count < Self.containersMax else { return false }
            state.containers[ObjectIdentifier(container)] = container
            return true
        }
    }

    func remove(_ container: GatewayContainer) {
        state.withLock { $0.containers[ObjectIdentifier(container)] = nil }
    }

    /// Starts to release all containers, which first kills their processes, and accepts no more.
    func end() -> [Promise<Void>] {
        let containers = state.withLock { state in
            state.isOver = true
            return Array(state.containers.values)
        }
        return containers.map { container in
            let released = Promise<Void>()
            Task {
                try? await container.release()
                released.fulfil(())
            }
            return released
        }
    }

    /// Waits for the releases that `end` has started; those that take too long continue.
    static func wait(for releases: [Promise<Void>], hasFailed: Bool) async {
        guard !releases.isEmpty else { return }
        _ = try? await withTimeout(hasFailed ? releaseTimeouts.failed : releaseTimeouts.succeeded) {
            for release in releases { try await release.value }
        }
    }
}
