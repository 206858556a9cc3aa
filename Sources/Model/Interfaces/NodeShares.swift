package import Admission
package import Authorization
package import ClusterModel
internal import Tasks

/// The resources of a node that are divided among scopes and clients; see docs/how-to/secure/teams.md.
///
/// Connections, slots and the memory of steps are divided by their owners, among the same accounts.
package struct NodeShares: Sendable {
    /// The raw value is the unit in messages.
    package enum Resource: String, Sendable {
        case builds = "running builds"
        /// Frontend images and gateway containers, and each further process in one.
        case containers
        /// Calls that are not part of a build. Each can hold a stream to another node.
        case queries = "concurrent queries"
        /// Open dashboards and `top` commands.
        case viewers = "dashboards"
        /// The memory of calls, their messages, and the graphs, warnings and `DocumentMemory` of builds.
        case requestBytes = "bytes of requests and build graphs"
        /// The output of steps that is kept for clients.
        case logBytes = "bytes of logs"
        /// The vertices that a coordinator has dispatched, or that wait for the slots of their scope.
        case vertices = "steps in progress"
        /// The sources that a coordinator resolves, downloads or receives.
        case sources = "sources in progress"
        case exports = "exports in progress"
        /// The dashboards and history streams that are being updated; see `pace`.
        case updates
    }

    private static let updateInterval = Duration.seconds(1)

    private let policies: LiveSetting<ScopePolicies>
    private let pools: [Resource: ResourcePool]
    private let untrustedPools: [Resource: ResourcePool]

    /// `memoryBytes` and `cpus` are the size of the machine.
    package init(
        policies: LiveSetting<ScopePolicies> = LiveSetting(ScopePolicies()), memoryBytes: Int = 0, cpus: Int = 1
    ) {
        // Each container has a network namespace, a thread and about 15 descriptors.
        let containers = DescriptorLimit.share(max(256, memoryBytes >> 25), atMostOneIn: 32)
        // Half of the streams of a link.
        let queries = 512
        let totals: [Resource: Int] = [
            .builds: 4_096, .containers: containers, .queries: queries, .viewers: 32,
            .requestBytes: max(1 << 30, memoryBytes / 4), .logBytes: max(256 << 20, memoryBytes / 16),
        ]
        // These cost the node CPU time for as long as they are held. Untrusted scopes together get half of each.
        let cpus = max(2, cpus)
        let untrustedTotals: [Resource: Int] = [
            .builds: min(4_096, 256 * cpus), .containers: min(containers, 32 * cpus), .queries: min(queries, 64 * cpus),
            .vertices: 512, .sources: DescriptorLimit.share(512, atMostOneIn: 16), .exports: max(64, 8 * cpus),
            .updates: 2 * cpus,
        ]
        func pools(_ totals: [Resource: Int]) -> [Resource: ResourcePool] {
            totals.reduce(into: [:]) { $0[$1.key] = ResourcePool(of: $1.key.rawValue, capacity: $1.value) }
        }
        self.policies = policies
        self.pools = pools(totals)
        untrustedPools = pools(untrustedTotals)
    }

    /// Returns the account of a scope, or of a client in it.
    package func account(of scope: CacheScope, client: String = "") -> Account {
        policies.current.account(of: scope, client: client)
    }

    /// Returns what a scope, or a client in it, may use of a resource.
    package func share(of resource: Resource, for scope: CacheScope, client: String = "") -> Share {
        let account = account(of: scope, client: client)
        if account.isUntrusted, let pool = untrustedPools[resource] { return pool.share(of: account) }
        // The root scope may use the whole machine.
        guard !scope.isRoot || resource == .builds || resource == .viewers else { return .unlimited }
        return pools[resource]?.share(of: account) ?? .unlimited
    }

    /// Delays an update of an untrusted scope's dashboard or history stream, so that all of them take little CPU time.
    ///
    /// An update reads all builds of the cluster, and any build can cause one.
    package func pace(_ scope: CacheScope) async throws {
        guard account(of: scope).isUntrusted else { return }
        let charge = try await share(of: .updates, for: scope).waitForOne()
        defer { charge.end() }
        try await Task.sleep(for: Self.updateInterval)
    }

    /// Returns what a build may use of a resource.
    package func share(of resource: Resource, for build: BuildIdentity) -> Share {
        share(of: resource, for: build.scope, client: build.client)
    }

    /// Returns what a client may use of a resource.
    package func share(of resource: Resource, for client: ClientIdentity) -> Share {
        share(of: resource, for: client.scope, client: client.verifiedName)
    }
}

extension Share {
    /// Takes one unit, and shows a wait for it in `progress`.
    package func waitForOne(showing progress: (ProgressStatus) -> Void) async throws -> Charge {
        try await waitForOne(notice: { progress(ProgressStatus($0, isDone: $1)) })
    }

    /// Takes one unit; if the share has no room within `timeout`, throws what `failure` makes of the reason.
    package func waitForOne(
        within timeout: Duration, orThrow failure: (ShareExceeded) -> any Error
    ) async throws -> Charge {
        do throws(ShareExceeded) { return try take() } catch {
            return try await withTimeout(timeout, orThrow: failure(error)) { try await waitForOne() }
        }
    }
}
