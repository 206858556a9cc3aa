package import ClusterModel

/// Chooses the key for the handshake with an address.
///
/// Most peers have the primary key. A peer that was offline has an older one, which shows in its own traffic or in a
/// refused handshake; after a refusal, the keys are tried in turn. So two sides of a partition that both rotated
/// reconnect with the key that both still have.
package struct DialKeys: Sendable {
    private var lastSeenKeys: [PeerAddress: KeyFingerprint] = [:]
    /// The number of consecutive failed handshakes per address.
    private var failures: [PeerAddress: Int] = [:]
    /// The maximum number of tracked addresses; others are dialed with the primary key.
    private let addressesMax: Int

    package init(addressesMax: Int) { self.addressesMax = addressesMax }

    /// Returns the key for the next handshake with `address`.
    ///
    /// `keys` are the valid keys, the primary first.
    package func key(for address: PeerAddress, of keys: [KeyFingerprint]) -> KeyFingerprint? {
        if let known = lastSeenKeys[address], keys.contains(known) { return known }
        return keys.isEmpty ? nil : keys[(failures[address] ?? 0) % keys.count]
    }

    /// Records that the peer at `address` encrypts with `key` or accepted a link with it.
    package mutating func heard(_ key: KeyFingerprint, at address: PeerAddress, sealing: KeyFingerprint) {
        failures[address] = nil
        if key == sealing {
            lastSeenKeys[address] = nil
        } else if lastSeenKeys.count < addressesMax || lastSeenKeys[address] != nil {
            lastSeenKeys[address] = key
        }
    }

    /// Records that the peer accepted the connection but refused the handshake.
    package mutating func failed(at address: PeerAddress) {
        lastSeenKeys[address] = nil
        if failures.count < addressesMax || failures[address] != nil { failures[address, default: 0] += 1 }
    }

    /// Records that the peer has the same ring as this node.
    package mutating func agreed(at address: PeerAddress) {
        lastSeenKeys[address] = nil
        failures[address] = nil
    }
}
