/// Why a datagram that came in, or an answer that should go out, went no further.
package enum DatagramDrop: String, Sendable, Hashable, CaseIterable {
    /// Longer than any that a node sends.
    case oversized
    /// Too short for an envelope.
    case truncated
    /// Another version of the envelope, or flags that nobody sets.
    case unknownVersion
    /// From another cluster, or sealed with a key that this node has never had.
    case foreign
    /// Sealed with a key whose grace is over.
    case retiredKey
    /// The envelope is this cluster's, but the seal does not open: damaged, forged, or bound to another receiver.
    case forged
    /// Seen before, or older than the window.
    case replayed
    /// From an earlier start of its sender.
    case staleBoot
    /// Says that this node sent it: somebody runs a copy of this node's root directory.
    case cloned
    /// Good, but nobody took it in time.
    case overflow
    /// Not sent: more than a source that has not proved its address may be answered.
    case unvalidated

    /// What an operator is told once a minute.
    var explanation: String {
        switch self {
        case .oversized: "too long for this protocol"
        case .truncated: "too short for this protocol"
        case .unknownVersion: "of another protocol or version; check that all nodes run the same release"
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
