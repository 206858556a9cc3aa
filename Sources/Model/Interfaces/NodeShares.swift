package import Admission
package import Authorization
package import ClusterModel
internal import Tasks

/// The resources of a node that are divided among scopes and clients; see docs/how-to/limit-scopes.md.
///
/// Connections, slots and the memory of steps are divided by their owners, among the same accounts.
package struct NodeShares: Sendable {
    package enum Resource: CaseIterable, Sendable {
        case builds
        /// Frontend images and gateway containers, and each further process in one.
        case containers
        /// Calls that are not part of a build. Each can hold a stream to another node.
        case queries
        /// Open dashboards and `top` commands.
        case viewers
        /// The memory of calls, their messages, and the graphs and warnings of builds.
        case requestBytes
        /// The output of steps that is kept for clients.
        case logBytes
        /// The vertices that a coordinator has dispatched, or that wait for the slots of their scope.
        case vertices
        /// The sources that a coordinator resolves, downloads or receives.
        case sources
        case exports
    }

    private let policies: ScopePolicies
    private let pools: [Resource: ResourcePool]

    /// `memoryBytes` and `cpus` are the size of the machine.
    package init(policies: ScopePolicies = ScopePolicies(), memoryBytes: Int = 0, cpus: Int = 1) {
        func pool(of resource: Resource) -> (unit: String, capacity: Int) {
            switch resource {
            case .builds: ("running builds", 4_096)
            // Each has a network namespace, a thread and about 15 descriptors.
            case .containers: ("containers", DescriptorLimit.share(max(256, memoryBytes >> 25), atMostOneIn: 32))
            // Half of the streams of a link.
            case .queries: ("concurrent queries", 512)
            case .viewers: ("dashboards", 32)
            case .requestBytes: ("bytes of requests and build graphs", max(1 << 30, memoryBytes / 4))
            case .logBytes: ("bytes of logs", max(256 << 20, memoryBytes / 16))
            case .vertices: ("steps in progress", 512)
            case .sources: ("sources in progress", DescriptorLimit.share(512, atMostOneIn: 16))
            case .exports: ("exports in progress", max(64, 8 * cpus))
            }
        }
        self.policies = policies
        pools = Dictionary(
            uniqueKeysWithValues: Resource.allCases.map {
                ($0, ResourcePool(of: pool(of: $0).unit, capacity: pool(of: $0).capacity))
            })
    }

    /// Returns the account of a scope, or of a client in it.
    package func account(of scope: CacheScope, client: String = "") -> Account {
        policies.account(of: scope, client: client)
    }

    /// Returns what a scope, or a client in it, may use of a resource.
    package func share(of resource: Resource, for scope: CacheScope, client: String = "") -> Share {
        let account = account(of: scope, client: client)
        let isCharged =
            switch resource {
            case .builds, .viewers: true
            // The root scope may use the whole machine.
            case .containers, .queries, .requestBytes, .logBytes: !scope.isRoot
            // A team has no limit that would make another one wait.
            case .vertices, .sources, .exports: account.isUntrusted
            }
        return (isCharged ? pools[resource]?.share(of: account) : nil) ?? .unlimited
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
