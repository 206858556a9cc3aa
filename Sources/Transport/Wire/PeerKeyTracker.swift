internal import ClusterKeys
package import ClusterModel
internal import Sodium

/// A peer that seals with another key than this node: it has missed a change of keys, or this node has.
package struct KeyMismatch: Sendable, Hashable {
    package let peer: PeerID
    package let address: PeerAddress
}

/// The cluster keys that peers seal with: they decide with which key an address is dialed, and who may need this node's
/// ring.
///
/// Datagrams and links share one. Lives on the loop's thread.
final class PeerKeyTracker {
    /// Least time between two notices about one peer.
    static let noticeInterval: Duration = .seconds(2)

    /// With which keys addresses are dialed.
    var dialKeys = DialKeys(addressesMax: WireLimits.replaySendersMax)
    private var noticedAt: [PeerID: ContinuousClock.Instant] = [:]
    private let notices: AsyncStream<KeyMismatch>.Continuation

    /// Peers with another key than this node's are told to `notices`.
    init(notices: AsyncStream<KeyMismatch>.Continuation) { self.notices = notices }

    /// A peer has sealed with `key`, which is not `sealing`, the one that this node seals with.
    func recordMismatch(
        _ key: KeyFingerprint, of peer: PeerID, at address: PeerAddress, sealing: KeyFingerprint,
        now: ContinuousClock.Instant
    ) {
        dialKeys.heard(key, at: address, sealing: sealing)
        if let last = noticedAt[peer], last.duration(to: now) < Self.noticeInterval { return }
        if noticedAt.count >= WireLimits.replaySendersMax { noticedAt = [:] }
        noticedAt[peer] = now
        notices.yield(KeyMismatch(peer: peer, address: address))
    }

    /// The handshake of a link is over: it was made with `key`; nil is the one that this node seals with.
    func recordHandshake(
        with key: KeyFingerprint?, to peer: PeerID, at address: PeerAddress, sealing: KeyFingerprint,
        now: ContinuousClock.Instant
    ) {
        guard let key, key != sealing else { return dialKeys.heard(sealing, at: address, sealing: sealing) }
        recordMismatch(key, of: peer, at: address, sealing: sealing, now: now)
    }
}
