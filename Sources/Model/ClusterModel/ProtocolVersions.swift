/// A range of peer protocol versions, as a node states it in the link handshake.
package struct ProtocolVersions: Hashable, Sendable, CustomStringConvertible {
    /// The versions of this release.
    ///
    /// From release 0.2.0 on, raise `newest` for a change that the previous release would misread, and keep that
    /// release's newest version in the range, so that a rolling upgrade works.
    package static let supported = ProtocolVersions(oldest: 2, newest: 2)

    package let oldest: UInt8
    package let newest: UInt8

    package init(oldest: UInt8, newest: UInt8) {
        self.oldest = oldest
        self.newest = newest
    }

    /// Returns the newest version in both ranges, or nil if there is none.
    package func negotiate(with other: ProtocolVersions) -> UInt8? {
        let version = min(newest, other.newest)
        return version >= max(oldest, other.oldest) ? version : nil
    }

    package var description: String { oldest == newest ? "version \(newest)" : "versions \(oldest) to \(newest)" }
}
