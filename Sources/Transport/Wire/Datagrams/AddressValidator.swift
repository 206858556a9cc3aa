package import ClusterModel

/// Tracks which node is at each datagram address, and whether the address is validated.
///
/// A packet is bound to the node and boot ID that last sent from its destination, or that the member table names,
/// unless another node may be there by now. An address that is not validated gets at most the bytes that came from it,
/// so that a spoofed source cannot turn this node into an amplifier.
package struct AddressValidator: Sendable {
    /// After this much silence, another node may have taken over the address.
    static let entryTTL: Duration = .seconds(600)
    /// After this many consecutive unanswered packets, packets are no longer bound, because the node may have
    /// restarted.
    static let unansweredMax = 8
    static let addressesMax = 4_096

    private struct Entry {
        var receiver: DatagramCipher.Receiver
        var lastReceived: ContinuousClock.Instant
        var unanswered = 0
        /// Whether the address sent a packet that only a receiver of this node's packets could create, or the member
        /// table names it.
        var isValidated: Bool
        /// Bytes that may still be sent to it while it is not validated.
        var credit = 0
    }

    private var entries: [PeerAddress: Entry] = [:]

    package init() {}

    package var count: Int { entries.count }

    /// Records a packet of `bytes` bytes from `address`.
    package mutating func recordReceived(
        _ sender: DatagramCipher.Receiver, at address: PeerAddress, bytes: Int, isBound: Bool,
        now: ContinuousClock.Instant
    ) {
        guard evictExpired(for: address, now) else { return }
        var entry = entries[address] ?? Entry(receiver: sender, lastReceived: now, isValidated: false)
        // A bound packet validates the address for its sender; another node there must validate it again.
        entry.isValidated = isBound || entry.isValidated && entry.receiver.node == sender.node
        entry.receiver = sender
        entry.lastReceived = now
        entry.unanswered = 0
        if !entry.isValidated { entry.credit = min(entry.credit + bytes, WireLimits.datagramBytesMax) }
        entries[address] = entry
    }

    /// Records a packet from an earlier boot of its sender, and returns whether it may be answered.
    ///
    /// The sender may be alive but displaced by a clone, or the packet may be a spoofed replay. So it neither validates
    /// the address nor replaces the node recorded there.
    package mutating func recordStale(
        _ sender: DatagramCipher.Receiver, at address: PeerAddress, bytes: Int, now: ContinuousClock.Instant
    ) -> Bool {
        if let known = entries[address], known.receiver != sender { return false }
        recordReceived(sender, at: address, bytes: bytes, isBound: false, now: now)
        return entries[address] != nil
    }

    /// Records the node that the member table has at `address`.
    package mutating func know(_ member: DatagramCipher.Receiver, at address: PeerAddress, now: ContinuousClock.Instant)
    {
        if let entry = entries[address], entry.receiver.node == member.node, entry.receiver.bootID >= member.bootID {
            return
        }
        guard evictExpired(for: address, now) else { return }
        entries[address] = Entry(receiver: member, lastReceived: now, isValidated: true)
    }

    /// The decision about a packet to an address.
    package enum Permit: Hashable, Sendable {
        /// The packet exceeds the credit of an address that is not validated.
        case withheld
        /// Send it unbound.
        ///
        /// `isKnown` means that the address was validated earlier.
        case open(isKnown: Bool)
        /// Send it bound to this node and boot ID.
        case bound(DatagramCipher.Receiver)
    }

    /// Decides whether and how a packet of `bytes` may be sent to `address`, and charges it to the address's credit.
    package mutating func permit(_ bytes: Int, to address: PeerAddress, now: ContinuousClock.Instant) -> Permit {
        guard let index = entries.index(forKey: address) else { return .open(isKnown: false) }
        if !entries.values[index].isValidated {
            guard entries.values[index].credit >= bytes else { return .withheld }
            entries.values[index].credit -= bytes
        }
        entries.values[index].unanswered += 1
        let entry = entries.values[index]
        guard entry.unanswered <= Self.unansweredMax, entry.lastReceived.duration(to: now) < Self.entryTTL else {
            return .open(isKnown: entry.isValidated)
        }
        return .bound(entry.receiver)
    }

    private mutating func evictExpired(for address: PeerAddress, _ now: ContinuousClock.Instant) -> Bool {
        guard entries.count >= Self.addressesMax, entries[address] == nil else { return true }
        entries = entries.filter { $0.value.lastReceived.duration(to: now) < Self.entryTTL }
        return entries.count < Self.addressesMax
    }
}
