internal import ClusterModel
internal import OCI
internal import Solver
internal import Transfer

/// What a node has of a cache mount, in all its directories together.
struct MountStatus: Hashable, Sendable {
    var generation: MountGeneration
    /// The writes that its snapshots contain.
    var vector = VersionVector()
    /// Why it has further writes that it cannot give to other nodes.
    var failure: KeptMount.Failure?
}

/// A message about a cache mount; on the wire it follows the key of the mount.
enum MountMessage: Hashable, Sendable {
    /// Asks for `status`, once the writes of all finished steps are in snapshots; names the requester's generation.
    case find(MountGeneration)
    case status(MountStatus)
    /// Asks for a `snapshot` of a generation with writes that the vector lacks. It stays pinned until the stream ends.
    case open(generation: UInt64, beyond: VersionVector)
    case snapshot(KeptMount.Snapshot?)
    /// This layer did not arrive: verify it, and replace it if it is damaged; `done` answers.
    case verify(Digest)
    /// Merge the sender's replica, of so many bytes: at once if the sender drains, else when idle; `done` answers.
    case replicate(id: String, bytes: Int64, isUrgent: Bool)
    /// Empty for success; else the reason for the failure.
    case done(refusal: String)
    /// The answer is being prepared.
    case working

    private static let textBytesMax = KeptMount.idBytesMax

    func encoded(about key: String) -> [UInt8] {
        var writer = ByteWriter()
        writer.append(text: key)
        switch self {
        case .find(let generation):
            writer.append(UInt8(1))
            generation.encode(to: &writer)
        case .status(let status):
            writer.append(UInt8(2))
            status.generation.encode(to: &writer)
            status.vector.encode(to: &writer)
            writer.append(UInt8(status.failure?.isPermanent == true ? 1 : 0))
            writer.appendBlock((status.failure?.reason ?? "").utf8.prefix(Self.textBytesMax))
        case .open(let generation, let vector):
            writer.append(UInt8(3))
            writer.append(generation)
            vector.encode(to: &writer)
        case .snapshot(nil): writer.append(UInt8(4))
        case .snapshot(let snapshot?):
            writer.append(UInt8(5))
            writer.append(contentsOf: snapshot.layer.id.bytes)
            writer.append(UInt64(snapshot.layer.bytes))
            snapshot.vector.encode(to: &writer)
        case .verify(let layer):
            writer.append(UInt8(6))
            writer.append(contentsOf: layer.bytes)
        case .replicate(let id, let bytes, let isUrgent):
            writer.append(UInt8(7))
            writer.appendBlock(id.utf8.prefix(Self.textBytesMax))
            writer.append(UInt64(bytes))
            writer.append(UInt8(isUrgent ? 1 : 0))
        case .done(let refusal):
            writer.append(UInt8(8))
            writer.appendBlock(refusal.utf8.prefix(Self.textBytesMax))
        case .working: writer.append(UInt8(9))
        }
        return writer.bytes
    }

    static func decode(_ bytes: [UInt8]) throws(CodecError) -> (key: String, message: MountMessage) {
        var reader = ByteReader(bytes)
        // It becomes a part of a path.
        let key = try reader.readText("key", limit: 2 * Digest.byteCount)
        guard Digest(hex: key) != nil else { throw .invalid(field: "key") }
        let message: MountMessage
        switch try reader.read(UInt8.self) {
        case 1: message = .find(try MountGeneration(from: &reader))
        case 2:
            var status = MountStatus(generation: try MountGeneration(from: &reader))
            status.vector = try VersionVector(from: &reader)
            let (isPermanent, reason) = (try reader.read(UInt8.self) != 0, try text(&reader))
            if !reason.isEmpty { status.failure = .init(reason: reason, isPermanent: isPermanent) }
            message = .status(status)
        case 3: message = .open(generation: try reader.read(), beyond: try VersionVector(from: &reader))
        case 4: message = .snapshot(nil)
        case 5:
            let layer = LayerDescriptor(id: try digest(&reader), bytes: try size(&reader))
            message = .snapshot(.init(layer: layer, vector: try VersionVector(from: &reader)))
        case 6: message = .verify(try digest(&reader))
        case 7:
            message = .replicate(
                id: try text(&reader), bytes: try size(&reader), isUrgent: try reader.read(UInt8.self) != 0)
        case 8: message = .done(refusal: try text(&reader))
        case 9: message = .working
        default: throw .invalid(field: "message about a cache mount")
        }
        try reader.finish()
        return (key, message)
    }

    private static func text(_ reader: inout ByteReader) throws(CodecError) -> String {
        String(decoding: try reader.readBlock("text", limit: textBytesMax), as: UTF8.self)
    }

    private static func size(_ reader: inout ByteReader) throws(CodecError) -> Int64 {
        guard let bytes = Int64(exactly: try reader.read(UInt64.self)), bytes <= LayerDescriptor.bytesMax else {
            throw .outOfRange(field: "size")
        }
        return bytes
    }

    private static func digest(_ reader: inout ByteReader) throws(CodecError) -> Digest {
        if let digest = Digest(bytes: try reader.read(count: Digest.byteCount)) { return digest }
        throw .truncated
    }
}
