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
}
