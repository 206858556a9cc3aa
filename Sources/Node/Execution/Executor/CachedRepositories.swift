package import Authorization
internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Files
package import GitSource
package import Interfaces
internal import Tasks

/// The disk usage of the Git repositories that steps fetch into.
package struct CachedRepositories: NodeComponent {
    private let store: RepositoryStore
    private let policies: LiveSetting<ScopePolicies>

    package init(_ store: RepositoryStore, policies: LiveSetting<ScopePolicies>) {
        self.store = store
        self.policies = policies
    }

    package func cacheUsage() async throws -> [CacheUsage] {
        let repositories = await store.usage()
        return try await BlockingThread.run {
            repositories.compactMap {
                CacheUsage($0.directory, id: $0.name, kind: "regular", isInUse: $0.isInUse, policies.current)
            }
        }
    }

    package func evict(_ entry: CacheUsage) async throws -> Bool { await store.remove(entry.id) }
}
