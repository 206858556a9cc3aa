internal import GoFormats

/// The stable identity of a node: the first 8 bytes of a hash of its public key, which prevents impersonation.
package struct PeerID: Hashable, Sendable, Comparable, Codable {
    package let rawValue: UInt64

    package init(rawValue: UInt64) { self.rawValue = rawValue }

    package static func < (left: PeerID, right: PeerID) -> Bool { left.rawValue < right.rawValue }
}

extension PeerID: CustomStringConvertible {
    /// 16 lower-case hex digits.
    package var description: String { String(rawValue, width: 16, radix: 16) }
}
