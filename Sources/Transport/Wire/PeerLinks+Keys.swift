internal import ClusterKeys
package import ClusterModel
package import Sodium

extension PeerLinks {
    /// The keys that links and datagrams use now.
    package var keys: ClusterKeyRing { configuration.keys }

    /// Takes another ring; links that are up stay up, they have keys of their own.
    package func replaceKeys(_ ring: ClusterKeyRing) throws {
        try datagramPort.replaceKeys(ring)
        configuration.keys = ring
    }

    /// The peer at `address` has this node's ring: what it was known to seal with says nothing any more.
    package func keysAgreed(at address: PeerAddress) { heardKeys.dialKeys.agreed(at: address) }

    /// The configuration for a handshake with `address`: with the key that is known there, or whose turn it is.
    func handshakeConfiguration(for address: PeerAddress) -> PeerLinkConfiguration {
        var own = configuration
        own.keys.expire(at: Self.unixSeconds)
        let name = heardKeys.dialKeys.key(for: address, of: own.keys.entries.map(\.fingerprint))
        own.dialKey = own.keys.entries.first { $0.fingerprint == name }?.key
        return own
    }
}
