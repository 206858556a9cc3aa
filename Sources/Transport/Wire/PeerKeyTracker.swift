internal import ClusterKeys
package import ClusterModel
internal import Sodium

/// A peer that encrypts with another key than this node, because one of the two has missed a key change.
package struct KeyMismatch: Sendable, Hashable {
    package let peer: PeerID
    package let address: PeerAddress
}

/// Tracks the cluster keys that peers use, to choose the key for dialing and to report peers that may need this node's
/// ring.
///
/// Datagrams and links share it. It is confined to the event loop's thread.
final class PeerKeyTracker {
    /// The minimum time between two notices about one peer.
    static let noticeInterval: Duration = .seconds(2)

    var dialKeys = DialKeys(addressesMax: WireLimits.replaySendersMax)
    private var noticedAt = BoundedCache<PeerID, ContinuousClock.Instant>(capacity: WireLimits.replaySendersMax)
    private let notices: AsyncStream<KeyMismatch>.Continuation

    /// Reports key mismatches to `notices`.
    init(notices: AsyncStream<KeyMismatch>.Continuation) { self.notices = notices }

    /// Records that a peer encrypted with `key` instead of `sealing`, this node's primary key.
    func recordMismatch(
        _ key: KeyFingerprint, of peer: PeerID, at address: PeerAddress, sealing: KeyFingerprint,
        now: ContinuousClock.Instant
    ) {
        dialKeys.heard(key, at: address, sealing: sealing)
        if let last = noticedAt[peer], last.duration(to: now) < Self.noticeInterval { return }
        noticedAt[peer] = now
        notices.yield(KeyMismatch(peer: peer, address: address))
    }
}
