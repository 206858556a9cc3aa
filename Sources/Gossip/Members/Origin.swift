internal import ClusterModel

/// The sender of a datagram, by its seal, and the address that the datagram came from.
struct Origin: Hashable, Sendable {
    var id: PeerID
    var bootID: UInt64
    var source: PeerAddress
}

extension MemberTable {
    /// Whether the sender is a member under the boot that is known here.
    func knows(_ origin: Origin) -> Bool { bootID(of: origin.id) == origin.bootID }

    /// Whether a datagram came from where its sender says that it is; any other address may be a victim's.
    func isExpected(_ origin: Origin) -> Bool {
        guard let member = self[origin.id]?.member, member.bootID == origin.bootID else { return false }
        return member.metadata.isReached(at: origin.source)
    }

    /// Where a long answer may go: to the source only if the sender advertises it, as anybody may have written it.
    func replyAddress(_ origin: Origin) -> PeerAddress {
        guard let entry = self[origin.id], !entry.member.metadata.isReached(at: origin.source) else {
            return origin.source
        }
        return entry.address
    }
}
