package import ClusterModel

/// The version of a digest.
///
/// Two replicas of one owner's digest are equal if their positions are.
package struct MapPosition: Hashable, Sendable {
    /// Identifies a history of the digest.
    ///
    /// Later epochs are higher, and 0 means none.
    package var epoch: UInt32
    /// The number of deltas since the epoch started.
    package var sequence: UInt32
    /// The XOR of the mixed published short hashes; 0 if there are none.
    package var root: UInt64

    package init(epoch: UInt32, sequence: UInt32, root: UInt64) {
        self.epoch = epoch
        self.sequence = sequence
        self.root = root
    }

    /// Encoded size in bytes.
    static let byteCount = 16
    /// An exclusive bound on sequences, so that a next one always exists.
    ///
    /// An owner starts a new epoch before reaching it.
    static let sequencesEnd = UInt32.max

    /// Returns the value that is XORed into a root when a short hash is added or removed.
    static func mix(_ short: UInt32) -> UInt64 { SplitMix64.mix(UInt64(short) &+ 0x6D61_7020_726F_6F74) }

    /// Returns the contribution of `owner`'s digest to the root over all nodes.
    func contribution(of owner: PeerID) -> UInt32 {
        // Callers skip initial positions, so an unknown digest and one that has always been empty give the same root.
        let place = SplitMix64.mix(owner.rawValue ^ UInt64(epoch) << 32 ^ UInt64(sequence))
        return UInt32(truncatingIfNeeded: SplitMix64.mix(place ^ root) >> 32)
    }

    /// Whether nothing has been published in this epoch.
    var isInitial: Bool { sequence == 0 && root == 0 }

    func isBehind(_ other: MapPosition) -> Bool { (epoch, sequence) < (other.epoch, other.sequence) }

    func encode(into writer: inout ByteWriter) {
        writer.append(epoch)
        writer.append(sequence)
        writer.append(root)
    }

    init(from reader: inout ByteReader) throws(CodecError) {
        epoch = try reader.read()
        sequence = try reader.read()
        guard sequence < Self.sequencesEnd else { throw .outOfRange(field: "sequence") }
        root = try reader.read()
    }
}

/// The state of a node's digest that persists across restarts: 25 bytes.
package struct SavedPosition: Hashable, Sendable {
    package var position: MapPosition
    package var rate: FalseHitRate

    private static let version: UInt8 = 1

    package init(position: MapPosition, rate: FalseHitRate) {
        self.position = position
        self.rate = rate
    }

    package func encoded() -> [UInt8] {
        var writer = ByteWriter()
        writer.append(Self.version)
        position.encode(into: &writer)
        writer.append(UInt64(rate.oneIn))
        return writer.bytes
    }

    package init(decoding bytes: [UInt8]) throws(CodecError) {
        var reader = ByteReader(bytes)
        guard try reader.read() == Self.version else { throw .invalid(field: "saved position") }
        position = try MapPosition(from: &reader)
        let oneIn: UInt64 = try reader.read()
        guard position.epoch > 0, position.epoch < .max, (2...UInt64(FalseHitRate.oneInMax)).contains(oneIn) else {
            throw .outOfRange(field: "saved position")
        }
        rate = FalseHitRate(oneIn: Int(oneIn))
        try reader.finish()
    }
}
