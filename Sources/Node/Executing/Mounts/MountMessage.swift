internal import ClusterModel
internal import OCI
internal import Solver

/// A message about a cache mount; on the wire it follows the name of the mount in the cluster.
enum MountMessage: Hashable, Sendable {
    /// Which versions do you have, or know of? `offers` answers, maybe after some `committing`.
    case find
    /// This is my newest version; nothing answers.
    case tell(MountVersion?)
    /// This layer did not arrive from you: check it; nothing answers.
    case doubt(Digest)
    /// Take a copy of this version if you have time and room; nothing answers.
    case spare(MountSpares.Spare)
    /// I am about to leave: keep this version; `kept` answers.
    case keep(MountSpares.Spare)
    /// Empty when the node has that version or a newer one, and stays; else the reason why not.
    case kept(refusal: String)
    /// A version is being made.
    case committing
    case offers([MountOffer])

    private static let refusalBytesMax = 1_024

    func encoded(about mount: Digest) -> [UInt8] {
        var writer = ByteWriter()
        writer.append(contentsOf: mount.bytes)
        switch self {
        case .find: writer.append(UInt8(1))
        case .tell(let version):
            writer.append(UInt8(2))
            version?.encode(to: &writer)
        case .doubt(let layer):
            writer.append(UInt8(3))
            writer.append(contentsOf: layer.bytes)
        case .kept(let refusal):
            writer.append(UInt8(111))
            writer.appendBlock(refusal.utf8.prefix(Self.refusalBytesMax))
        case .spare(let spare), .keep(let spare):
            writer.append(UInt8(self == .spare(spare) ? 6 : 110))
            writer.append(text: spare.key)
            writer.append(text: spare.id)
            spare.version.encode(to: &writer)
        case .committing: writer.append(UInt8(4))
        case .offers(let offers):
            writer.append(UInt8(5))
            writer.appendVarint(offers.count)
            for offer in offers {
                writer.append(offer.holder.rawValue)
                offer.version.encode(to: &writer)
            }
        }
        return writer.bytes
    }

    static func decode(_ bytes: [UInt8]) throws(CodecError) -> (mount: Digest, message: MountMessage) {
        var reader = ByteReader(bytes)
        let mount = try digest(&reader)
        let message: MountMessage
        switch try reader.read(UInt8.self) {
        case 1: message = .find
        case 2: message = .tell(reader.remaining > 0 ? try MountVersion(from: &reader) : nil)
        case 3: message = .doubt(try digest(&reader))
        case 4: message = .committing
        case 5:
            var offers: [MountOffer] = []
            for _ in 0..<(try reader.readVarint("offers", limit: 2 * MountRegister.holdersMax)) {
                let holder = PeerID(rawValue: try reader.read())
                offers.append(MountOffer(try MountVersion(from: &reader), at: holder))
            }
            message = .offers(offers)
        case 6: message = .spare(try spare(&reader))
        case 110: message = .keep(try spare(&reader))
        case 111:
            let refusal = try reader.readBlock("refusal", limit: refusalBytesMax)
            message = .kept(refusal: String(decoding: refusal, as: UTF8.self))
        default: throw .invalid(field: "message about a cache mount")
        }
        try reader.finish()
        return (mount, message)
    }

    private static func spare(_ reader: inout ByteReader) throws(CodecError) -> MountSpares.Spare {
        // It becomes a part of a path.
        let key = try reader.readText("key", limit: 2 * Digest.byteCount)
        guard Digest(hex: key) != nil else { throw .invalid(field: "key") }
        let id = try reader.readText("id", limit: KeptMount.idBytesMax)
        return .init(key: key, id: id, version: try MountVersion(from: &reader))
    }

    private static func digest(_ reader: inout ByteReader) throws(CodecError) -> Digest {
        if let digest = Digest(bytes: try reader.read(count: Digest.byteCount)) { return digest }
        throw .truncated
    }
}
