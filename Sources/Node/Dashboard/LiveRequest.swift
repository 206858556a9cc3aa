internal import ClusterModel
internal import OCI
internal import Cluster
internal import Tasks

/// The first message on a stream of the service `live`.
enum LiveRequest: Hashable, Sendable {
    /// Your lines and their changes, for as long as I stay; a message begins with 1 if it begins anew, else with 0.
    case watch
    /// The milliseconds that the step of each key took, in four bytes; 0 when you do not know.
    case costs([Digest])
    /// The address of your page, as text; empty when you serve none.
    case address

    /// Keys in one request.
    static let keysMax = 1_024

    var encoded: [UInt8] {
        switch self {
        case .watch: [1]
        case .costs(let keys): [2] + keys.flatMap(\.bytes)
        case .address: [3]
        }
    }

    init(decoding bytes: [UInt8]) throws(CodecError) {
        var reader = ByteReader(bytes)
        switch try reader.read(UInt8.self) {
        case 1: self = .watch
        case 2:
            var keys: [Digest] = []
            while reader.remaining > 0, keys.count < Self.keysMax {
                guard let key = Digest(bytes: try reader.read(count: Digest.byteCount)) else {
                    throw .invalid(field: "key")
                }
                keys.append(key)
            }
            self = .costs(keys)
        case 3: self = .address
        default: throw .invalid(field: "request")
        }
        try reader.finish()
    }

    /// Sends the request and lets `read` take the answers; the stream ends with `read`, or with the task.
    func send<Answer>(
        to peer: PeerID, _ dialer: any PeerDialer, _ read: (any PeerStream) async throws -> Answer
    ) async throws -> Answer {
        let stream = try await dialer.open(.live, to: peer)
        return try await withTaskCancellationHandler {
            defer { stream.reset() }
            try await stream.send(encoded)
            return try await read(stream)
        } onCancel: {
            stream.reset()
        }
    }

    /// The peer's one answer; nil when it gives none in time, as nodes of earlier versions do.
    func answer(of peer: PeerID, _ dialer: any PeerDialer, within limit: Duration) async -> [UInt8]? {
        try? await withTimeLimit(limit) { try await send(to: peer, dialer) { try await $0.receive() ?? [] } }
    }
}
