internal import Cluster
internal import ClusterModel
internal import Foundation
internal import OCI
internal import Solver
internal import SwiftProtobuf
internal import Transfer

/// What a node has of a cache mount, in all its directories together.
struct MountStatus: Hashable, Sendable {
    var generation: MountGeneration
    /// The writes that its snapshots contain.
    var vector = VersionVector()
    /// Why it has further writes that it cannot give to other nodes.
    var failure: KeptMount.Failure?
}

/// A message about a cache mount.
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

    func encoded(about key: String) throws -> [UInt8] {
        var message = Peerbuild_Peer_V1_MountMessage()
        message.key = key
        switch self {
        case .find(let generation): message.find = Self.data(generation.encode)
        case .status(let status):
            message.status.generation = Self.data(status.generation.encode)
            message.status.vector = Self.data(status.vector.encode)
            message.status.failure = Self.cut(status.failure?.reason ?? "")
            message.status.permanent = status.failure?.isPermanent == true
        case .open(let generation, let vector):
            (message.open.generation, message.open.vector) = (generation, Self.data(vector.encode))
        case .snapshot(nil): message.noSnapshot = true
        case .snapshot(let snapshot?):
            message.snapshot.layer = PeerMessage.layer(snapshot.layer)
            message.snapshot.vector = Self.data(snapshot.vector.encode)
        case .verify(let layer): message.verify = Data(layer.bytes)
        case .replicate(let id, let bytes, let isUrgent):
            message.replicate = .with { ($0.id, $0.bytes, $0.urgent) = (Self.cut(id), bytes, isUrgent) }
        case .done(let refusal): message.done = Self.cut(refusal)
        case .working: message.working = true
        }
        return try message.serializedBytes()
    }

    static func decode(_ bytes: [UInt8]) throws -> (key: String, message: MountMessage) {
        let message = try Peerbuild_Peer_V1_MountMessage(serializedBytes: bytes)
        // The key becomes a part of a path.
        guard Digest(hex: message.key) != nil else { throw PeerCallError.malformed("an invalid cache mount key") }
        return (message.key, try decode(message.kind))
    }

    private static func decode(_ kind: Peerbuild_Peer_V1_MountMessage.OneOf_Kind?) throws -> MountMessage {
        switch kind {
        case .find(let generation): return .find(try read(generation, MountGeneration.init(from:)))
        case .status(let message):
            var status = MountStatus(generation: try read(message.generation, MountGeneration.init(from:)))
            status.vector = try read(message.vector, VersionVector.init(from:))
            if !message.failure.isEmpty {
                status.failure = .init(reason: cut(message.failure), isPermanent: message.permanent)
            }
            return .status(status)
        case .open(let open):
            return .open(generation: open.generation, beyond: try read(open.vector, VersionVector.init(from:)))
        case .noSnapshot: return .snapshot(nil)
        case .snapshot(let snapshot):
            let vector = try read(snapshot.vector, VersionVector.init(from:))
            return .snapshot(.init(layer: try PeerMessage.layer(snapshot.layer), vector: vector))
        case .verify(let layer): return .verify(try PeerMessage.digest(layer))
        case .replicate(let offer) where (0...LayerDescriptor.bytesMax).contains(offer.bytes):
            return .replicate(id: cut(offer.id), bytes: offer.bytes, isUrgent: offer.urgent)
        case .done(let refusal): return .done(refusal: cut(refusal))
        case .working: return .working
        case .replicate, nil: throw PeerCallError.malformed("an invalid message about a cache mount")
        }
    }

    private static func cut(_ text: String) -> String { String(decoding: text.utf8.prefix(textBytesMax), as: UTF8.self) }

    private static func data(_ encode: (inout ByteWriter) -> Void) -> Data {
        var writer = ByteWriter()
        encode(&writer)
        return Data(writer.bytes)
    }

    private static func read<Value>(_ data: Data, _ decode: (inout ByteReader) throws -> Value) throws -> Value {
        var reader = ByteReader([UInt8](data))
        return try decode(&reader)
    }
}
