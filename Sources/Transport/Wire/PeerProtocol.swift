/// The protocol between nodes.
package enum PeerProtocol {
    /// Nodes work together if their numbers are equal.
    ///
    /// Added protobuf fields keep the number. A change that would need a second code path raises it.
    package static let number: UInt8 = 3
}
