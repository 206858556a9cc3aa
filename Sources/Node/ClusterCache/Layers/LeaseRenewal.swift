package import Cluster
package import ClusterModel
package import Logging
package import OCI

/// Asks peers to keep layers that this node, or a build of it, will come for.
package struct LeaseRenewal: Sendable {
    /// Well below the 30 s that a lease lasts, so that one lost question costs nothing.
    package static let defaultInterval = Duration.seconds(8)

    let dialer: any PeerDialer
    /// Between two renewals.
    package let interval: Duration
    let logger: Logger

    package init(dialer: any PeerDialer, interval: Duration, logger: Logger) {
        (self.dialer, self.interval, self.logger) = (dialer, interval, logger)
    }

    /// Renews the leases of `owner` once, and ends the earlier leases of the `released` owners.
    ///
    /// A holder that does not answer is passed over.
    package func renew(
        _ layers: [Digest], at holders: [PeerID], owner: String, releasing released: [String] = []
    ) async {
        for holder in holders where holder != dialer.selfID && dialer.isLive(holder) {
            var (rest, released) = (layers[...], released)
            while !rest.isEmpty || !released.isEmpty {
                let some = Array(rest.prefix(PeerMessage.layersMax))
                rest = rest.dropFirst(some.count)
                do {
                    _ = try await PeerClient(dialer: dialer).lease(some, at: holder, owner: owner, releasing: released)
                    released = []
                } catch {
                    logger.debug(
                        "cannot renew a lease",
                        metadata: ["node": "\(dialer.name(of: holder))", "error": "\(error)"])
                    break
                }
            }
        }
    }
}
