package import ClusterKeys
internal import ClusterModel

/// A key of a simulated cluster.
///
/// Nothing is encrypted: sealed data is only tagged with the key's fingerprint.
package struct SimulatedKey: RingKey, Hashable {
    package let number: UInt64

    package init(_ number: UInt64) { self.number = number }

    package var fingerprint: KeyFingerprint { KeyFingerprint(rawValue: SplitMix64.mix(number ^ 0x6B65_7920)) }
}

/// The key state of a simulated node.
package struct SimulatedKeys: Sendable {
    package internal(set) var rotation: KeyRotation<SimulatedKey>
    var dial: DialKeys
    /// The persisted key ring.
    package internal(set) var kept: KeyRing<SimulatedKey>
    /// The results of the key commands that it received.
    package internal(set) var finished: [KeyCommandError?] = []
    /// Numbers the timers, so that a replaced one is ignored.
    var wakes: UInt64 = 0

    init(ring: KeyRing<SimulatedKey>, settings: KeyRotation<SimulatedKey>.Settings) {
        rotation = KeyRotation(ring: ring, settings: settings)
        kept = ring
        dial = DialKeys(addressesMax: 1_024)
    }
}
