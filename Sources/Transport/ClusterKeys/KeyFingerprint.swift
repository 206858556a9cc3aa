/// Identifies a key without revealing it: the first 8 bytes of a keyed hash, shown as 16 hex digits.
package struct KeyFingerprint: Hashable, Sendable, Comparable, CustomStringConvertible {
    package let rawValue: UInt64

    package init(rawValue: UInt64) { self.rawValue = rawValue }

    package static func < (left: KeyFingerprint, right: KeyFingerprint) -> Bool { left.rawValue < right.rawValue }

    package var description: String {
        let digits = String(rawValue, radix: 16)
        return String(repeating: "0", count: 16 - digits.count) + digits
    }
}

/// A key in a ring.
///
/// The ring needs only its fingerprint, so the simulation can use numbers as keys.
package protocol RingKey: Sendable {
    var fingerprint: KeyFingerprint { get }
}
