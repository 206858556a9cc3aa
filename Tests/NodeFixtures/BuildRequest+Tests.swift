import ClusterModel
import Interfaces

extension BuildRequest {
    /// A request with normal priority and no entitlements.
    init(reference: String, session: (any ClientSession)? = nil) {
        self.init(BuildIdentity(id: BuildID(reference)), session: session)
    }
}
