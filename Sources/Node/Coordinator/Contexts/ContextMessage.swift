internal import ClusterModel
internal import OCI

/// What nodes say about copies of clients' directories.
enum ContextMessage: Hashable, Sendable {
    /// Take a copy of the directory's tree from me; nothing answers.
    case keep(directory: Digest, LayerDescriptor)
    /// Which copy do you have? `copy` answers.
    case find(directory: Digest)
    /// Nil: none.
    case copy(LayerDescriptor?)

    func encoded() -> [UInt8] {
        var writer = ByteWriter()
        switch self {
        case .keep(let directory, let layer):
            writer.append(UInt8(1))
            writer.append(contentsOf: directory.bytes)
            Self.append(layer, to: &writer)
        case .find(let directory):
            writer.append(UInt8(2))
            writer.append(contentsOf: directory.bytes)
        case .copy(nil): writer.append(UInt8(3))
        case .copy(let layer?):
            writer.append(UInt8(4))
            Self.append(layer, to: &writer)
        }
        return writer.bytes
    }

    init(decoding bytes: [UInt8]) throws(CodecError) {
        var reader = ByteReader(bytes)
        switch try reader.read(UInt8.self) {
        case 1: self = .keep(directory: try Self.digest(&reader), try Self.layer(&reader))
        case 2: self = .find(directory: try Self.digest(&reader))
        case 3: self = .copy(nil)
        case 4: self = .copy(try Self.layer(&reader))
        default: throw .invalid(field: "message")
        }
        try reader.finish()
    }

    private static func append(_ layer: LayerDescriptor, to writer: inout ByteWriter) {
        writer.append(contentsOf: layer.id.bytes)
        writer.append(UInt64(max(0, layer.bytes)))
    }

    private static func digest(_ reader: inout ByteReader) throws(CodecError) -> Digest {
        guard let digest = Digest(bytes: try reader.read(count: Digest.byteCount)) else {
            throw .invalid(field: "digest")
        }
        return digest
    }

    private static func layer(_ reader: inout ByteReader) throws(CodecError) -> LayerDescriptor {
        let id = try digest(&reader)
        guard let size = Int64(exactly: try reader.read(UInt64.self)), size <= LayerDescriptor.bytesMax else {
            throw .outOfRange(field: "bytes")
        }
        return LayerDescriptor(id: id, bytes: size)
    }
}
