import CacheMap
import CacheRecords

@testable import Cluster
@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import Execution

/// Short names for the components of a node that tests inspect.
extension Node {
    var cluster: ClusterShell { peers.cluster }
    var digests: CacheMapShell { peers.digests }
    var store: RecordStore { root.stores.records }
    var records: RecordIndex { executing.records }
    var slots: Slots { executing.slots }
    var health: RuntimeHealth { executing.health }
    var parts: Coordinator { coordinator }

    /// Returns maps that read and write a root directory as after a restart, and that no peer calls.
    func separateMaps(in root: String) -> ReplicatedMaps {
        ReplicatedMaps(storage: MapDirectory(root: root), dialer: cluster, seed: 0, jobs: jobs, logger: logger)
    }
}
