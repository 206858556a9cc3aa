internal import ClusterModel

/// The authenticated sender of a datagram, and its source address.
struct Origin: Hashable, Sendable {
    var id: PeerID
    var bootID: UInt64
    var source: PeerAddress
}

extension MemberTable {
    /// Whether the sender is a known member with the known boot ID.
    func knows(_ origin: Origin) -> Bool { bootID(of: origin.id) == origin.bootID }

    /// Whether a datagram came from an address that its sender advertises; any other source may be spoofed.
    func isExpected(_ origin: Origin) -> Bool {
        guard let member = self[origin.id]?.member, member.bootID == origin.bootID else { return false }
        return member.metadata.isReached(at: origin.source)
    }

    /// The destination of a long reply: the source only if the sender advertises it, because it may be spoofed.
    func replyAddress(_ origin: Origin) -> PeerAddress {
        guard let entry = self[origin.id], !entry.member.metadata.isReached(at: origin.source) else {
            return origin.source
        }
        return entry.address
    }
}
