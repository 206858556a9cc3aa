internal import ClusterModel

/// A node that an administrator has removed, whose identity the members refuse.
struct RemovedNode: ReplicatedEntry, Hashable {
    private static let format: UInt8 = 1

    let key: PeerID
    let name: String
    /// Whether it had the CA's key.
    let wasSigner: Bool
    /// In Unix seconds.
    let time: UInt64

    func supersedes(_ other: Self) -> Bool { other.encoded.lexicographicallyPrecedes(encoded) }

    var encoded: [UInt8] {
        var writer: ByteWriter = ByteWriter()
        writer.append(Self.format)
        writer.append(key.rawValue)
        writer.append(time)
        writer.append(text: name)
        writer.append(UInt8(wasSigner ? 1 : 0))
        return writer.bytes
    }
}

extension RemovedNode {
    init(decoding bytes: [UInt8]) throws {
        var reader: ByteReader = ByteReader(bytes)
        guard try reader.read(UInt8.self) == Self.format else { throw CodecError.invalid(field: "format") }
        key = PeerID(rawValue: try reader.read())
        time = try reader.read()
        name = try reader.readText("name", limit: 64)
        wasSigner = try reader.read(UInt8.self) != 0
        try reader.finish()
    }
}
