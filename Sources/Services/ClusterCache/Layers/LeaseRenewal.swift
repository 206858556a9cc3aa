package import Cluster
package import ClusterModel
package import Logging
package import OCI

/// Renews leases at peers on layers that this node or one of its builds will fetch.
package struct LeaseRenewal: Sendable {
    /// Well below the 30 s of a lease, so that one lost request does no harm.
    package static let defaultInterval = Duration.seconds(8)

    let dialer: any PeerDialer
    /// The time between renewals.
    package let interval: Duration
    let logger: Logger

    package init(dialer: any PeerDialer, interval: Duration, logger: Logger) {
        self.dialer = dialer
        self.interval = interval
        self.logger = logger
    }

    /// Renews the leases of `owner` once, and ends the earlier leases of the `released` owners.
    ///
    /// A holder that does not respond is skipped.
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
