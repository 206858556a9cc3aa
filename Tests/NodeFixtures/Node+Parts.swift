import CacheMap
import CacheRecords
import ImageSource
import Registry
import Wire
import Worker

@testable import CacheMounts
@testable import Cluster
@testable import ClusterCache
@testable import Contexts
@testable import Coordinator
@testable import Daemon
@testable import Execution

/// Short names for the components of a node that tests inspect.
extension Node {
    func component<Component>(_ type: Component.Type = Component.self) -> Component {
        guard let found = components.lazy.compactMap({ $0 as? Component }).first else {
            preconditionFailure("the node has no \(type)")
        }
        return found
    }

    var cluster: ClusterShell { peers.cluster }
    var digests: CacheMapShell { peers.digests }
    var stores: NodeStores { root.stores }
    var store: RecordStore { root.stores.records }
    var records: RecordIndex { runner.records }
    var fetcher: LayerFetcher { runner.fetcher }
    var integrity: StoreIntegrity { component() }
    var disk: GarbageCollector { status.disk }
    var loader: ImageLoader { parts.exports.runner.loader }
    var sharing: ImageShare { component(ImageShareService.self).share }
    var blobServer: BlobServer { component() }
    var registry: RegistryClient { parts.exports.runner.registry }
    var mounts: ClusterMounts { component() }
    var contexts: LocalSources { component() }
    var contextReplicator: ContextReplicator { component() }
    var claimServer: ClaimServer { component() }
    var executor: Executor { status.executor }
    var steps: ContainerExecutor { status.steps }
    var slots: Slots { executor.slots }
    var health: RuntimeHealth { status.health }
    var scheduler: SchedulerShell { component() }
    var parts: Coordinator { builds.coordinator }

    /// Passes further calls of peers to `handler` instead of the node's services.
    func interceptPeerCalls(_ handler: @escaping StreamServer.Handler) async {
        await StreamServer.start(on: peers.links, queuePolicy: server.queuePolicy(of:), handler: handler)
    }

    var runner: WorkerStepRunner {
        guard let runner = executor.runner as? WorkerStepRunner else { preconditionFailure("the node has no worker") }
        return runner
    }

    /// Returns maps that read and write a root directory as after a restart, and that no peer calls.
    func separateMaps(in root: String) -> ReplicatedMaps {
        ReplicatedMaps(storage: MapDirectory(root: root), dialer: cluster, seed: 0, jobs: jobs, logger: logger)
    }
}
