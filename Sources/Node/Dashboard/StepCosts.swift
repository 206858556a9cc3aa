package import ClusterModel
package import OCI

/// Finds out what the steps of cache keys took when they ran.
package struct StepCosts: Sendable {
    let seconds: @Sendable (Digest) -> Double
    let holders: @Sendable ([Digest]) async -> [[PeerID]]

    /// `seconds` reads this node's record, and gives 0 without one; `holders` names the peers that may have each record.
    package init(
        seconds: @escaping @Sendable (Digest) -> Double, holders: @escaping @Sendable ([Digest]) async -> [[PeerID]]
    ) {
        self.seconds = seconds
        self.holders = holders
    }
}
