internal import Interfaces

/// This node's part in the running builds of the cluster.
package struct LocalCoordinator: Sendable {
    /// The builds that it leads; pending until its client API is there.
    let builds = Promise<any RunningBuilds>()
    /// Where that API listens.
    let addresses = Promise<[String]>()
    let hasClusterKey: Bool
    let stopOrphans: @Sendable (_ reference: String) -> Bool

    /// `namesNodes`: clients may be sent to other members, and with them their secrets.
    ///
    /// `stopOrphans` stops the steps here that go on for a build without a home, and tells whether there were any.
    package init(hasClusterKey: Bool, stopOrphans: @escaping @Sendable (_ reference: String) -> Bool) {
        self.hasClusterKey = hasClusterKey
        self.stopOrphans = stopOrphans
    }
}
