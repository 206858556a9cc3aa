/// The reason why an incoming datagram or an outgoing reply was dropped.
package enum DatagramDrop: String, Sendable, Hashable, CaseIterable {
    /// Longer than any that a node sends.
    case oversized
    /// Too short for an envelope.
    case truncated
    /// Another protocol number, or unknown flags.
    case unknownVersion
    /// From another cluster, or encrypted with a key that this node never had.
    case foreign
    /// Encrypted with a retired key, after its grace period or by a node that was no member.
    case retiredKey
    /// It has this cluster's tag but fails authentication: corrupt, forged, or bound to another receiver.
    case forged
    /// Seen before, or older than the window.
    case replayed
    /// From an earlier boot of its sender.
    case staleBoot
    /// It has this node's own ID, so a copy of this node's root directory is running.
    case cloned
    /// Valid, but the inbox was full.
    case overflow
    /// A reply that exceeds the credit of an address that is not validated.
    case unvalidated

    /// The text for the rate-limited warning.
    var explanation: String {
        switch self {
        case .oversized: "too long for this protocol"
        case .truncated: "too short for this protocol"
        case .unknownVersion:
            "not of peer protocol \(PeerProtocol.number); if they come from a node of protocol 2, upgrade that node"
        case .foreign: "not encrypted with this cluster's key; check cluster keys and cluster names"
        case .retiredKey: "encrypted with a retired key; give that node the current key and restart it"
        case .forged: "corrupt, forged or meant for another node"
        case .replayed: "replayed or far out of order"
        case .staleBoot: "sent before their sender's restart"
        case .cloned:
            "sent with this node's own identity: its root directory was copied; give one of the two a new root"
        case .overflow: "more than this node could read in time"
        case .unvalidated: "replies to unvalidated addresses"
        }
    }
}
