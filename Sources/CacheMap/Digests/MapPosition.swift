package import ClusterModel

/// Where a digest stands: two replicas of one owner are equal when their positions are.
package struct MapPosition: Hashable, Sendable {
    /// Names a history of the digest; later ones are higher, 0 is none.
    package var epoch: UInt32
    /// Deltas since the epoch began.
    package var sequence: UInt32
    /// XOR over the published short hashes, mixed: 0 for none.
    package var root: UInt64

    package init(epoch: UInt32, sequence: UInt32, root: UInt64) {
        self.epoch = epoch
        self.sequence = sequence
        self.root = root
    }

    /// Encoded size in bytes.
    static let byteCount = 16
    /// No sequence reaches this, so that there is always a next one: an owner begins a new epoch before.
    static let sequencesEnd = UInt32.max

    /// What a short hash adds to a root, or takes from it.
    static func mix(_ short: UInt32) -> UInt64 { SplitMix64.mix(UInt64(short) &+ 0x6D61_7020_726F_6F74) }

    /// What the digest of `owner` adds to the root over all nodes.
    func contribution(of owner: PeerID) -> UInt32 {
        // A digest that nobody has seen and one that is empty from its start are the same to everybody.
        let place = SplitMix64.mix(owner.rawValue ^ UInt64(epoch) << 32 ^ UInt64(sequence))
        return UInt32(truncatingIfNeeded: SplitMix64.mix(place ^ root) >> 32)
    }

    /// Nothing was ever published in this epoch.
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

/// What a node remembers of its digest over a restart: 25 bytes.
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
