internal import Cluster
internal import ClusterModel
internal import Foundation
internal import OCI
internal import Solver
internal import SwiftProtobuf
internal import Tasks
internal import Transfer

/// The client of the `mounts` peer service.
struct MountClient: Sendable {
    /// The idle timeout of a call.
    ///
    /// A call to a member that is declared dead fails at once.
    static let idleTimeout = Duration.seconds(30)
    /// The wait for a node that is not needed: an arbiter of a lock, or a member that has just returned.
    ///
    /// A step may wait that long a few times, and a silent node must cost it less than a second.
    static let silenceTimeout = Duration.milliseconds(200)
    /// The timeout for a response: enough for a snapshot or merge of the largest mount on a slow disk.
    static let workTimeout = Duration.seconds(1_800)
    /// The maximum number of attempts of a call whose link breaks, or of a merge whose transfer fails.
    static let attemptsMax = 3
    /// The interval at which waits check their condition; also the delay before a retry.
    static let pollInterval = Duration.milliseconds(200)

    let dialer: any PeerDialer

    /// Returns the status of a mount at a peer; nil if it did not respond.
    func find(
        _ key: String, _ generation: MountGeneration, at peer: PeerID, telling state: HolderState? = nil,
        lists: Bool = false
    ) async -> MountStatus? {
        let response = try? await call(.find(generation, state, lists: lists), about: key, at: peer) { $0 }
        guard case .status(let status) = response else { return nil }
        return status
    }

    /// Sends a request whose response is `done`.
    ///
    /// - Throws: the peer's refusal, or the error of the call.
    func request(_ message: MountMessage, about key: String, at peer: PeerID) async throws {
        guard case .done(let refusal) = try await call(message, about: key, at: peer, then: { $0 }) else {
            throw PeerCallError.malformed("a response to another request")
        }
        guard refusal.isEmpty else { throw VertexFailure(refusal) }
    }

    /// Sends a request, and runs `body` with the response while the stream stays open.
    func call<Value>(
        _ message: MountMessage, about key: String, at peer: PeerID, then body: (MountMessage) async throws -> Value
    ) async throws -> Value {
        var attempt = 1
        while true {
            let (stream, response): (any PeerStream, MountMessage)
            do { (stream, response) = try await send(message.encoded(about: key), at: peer) } catch {
                if case PeerCallError.timedOut = error { throw error }
                guard attempt < Self.attemptsMax, dialer.isLive(peer) else { throw error }
                attempt += 1
                try await Task.sleep(for: Self.pollInterval)
                continue
            }
            defer { stream.reset() }
            return try await body(response)
        }
    }

    private func send(_ request: [UInt8], at peer: PeerID) async throws -> (any PeerStream, MountMessage) {
        let stream = try await whileLive(peer) { try await dialer.open(.mounts, to: peer) }
        do {
            try await stream.send(request)
            let end = ContinuousClock.now + Self.workTimeout
            while ContinuousClock.now < end {
                guard let bytes = try await whileLive(peer, { try await Self.receive(on: stream) }) else {
                    throw PeerCallError.ended
                }
                let response = try MountMessage.decode(bytes).message
                if response != .working { return (stream, response) }
            }
            throw PeerCallError.timedOut(.mounts, peer)
        } catch {
            stream.reset()
            throw error
        }
    }

    /// Runs `work` for at most `idleTimeout`, and only as long as the peer is a live member.
    private func whileLive<Value: Sendable>(
        _ peer: PeerID, _ work: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        try await firstToEnd(work) {
            let end = ContinuousClock.now + Self.idleTimeout
            repeat {
                try await Task.sleep(for: Self.pollInterval)
            } while ContinuousClock.now < end && dialer.isLive(peer)
            throw PeerCallError.timedOut(.mounts, peer)
        }
    }

    /// Receives the next message, and resets the stream on cancellation.
    static func receive(on stream: any PeerStream) async throws -> [UInt8]? {
        try await withTaskCancellationHandler {
            try await stream.receive()
        } onCancel: {
            stream.reset()
        }
    }
}

/// The state of a cache mount on one node, across all its directories.
struct MountStatus: Hashable, Sendable {
    /// The maximum number of `partialPaths`, which keeps a status below 256 KiB.
    static let partialPathsMax = 48

    var generation: MountGeneration
    /// The writes that its snapshots contain.
    var vector = VersionVector()
    /// The reason why the node has further writes that it cannot share.
    var failure: TrackedMount.Failure?
    /// Whether its snapshots may have files that a running step has yet to finish or remove.
    var hasUnfinishedFiles = false
    /// The hashes of the commands whose writes have conflicted there recently.
    var conflictingCommands: Set<UInt64> = []
    /// Committed paths that a running step has written; it cannot run again without finding them.
    var partialPaths: [[UInt8]] = []
    /// The mount's other holders, if the node was asked as an arbiter.
    var listing: MountListing?

    var version: MountVersion { MountVersion(generation: generation, vector: vector) }
}

/// A message of the `mounts` peer service.
enum MountMessage: Hashable, Sendable {
    /// Requests `status` after the writes of all finished steps are saved.
    ///
    /// It carries the requester's generation and, for an arbiter, its state. With `lists`, the status has a listing.
    case find(MountGeneration, HolderState?, lists: Bool)
    case status(MountStatus)
    /// Requests a `snapshot` of a generation with writes that the vector lacks.
    ///
    /// It stays pinned until the stream ends.
    case open(generation: UInt64, beyond: VersionVector)
    case snapshot(TrackedMount.Snapshot?)
    /// Requests that a layer whose transfer failed be verified, and replaced if it is corrupt.
    ///
    /// The response is `done`.
    case verify(Digest)
    /// Requests a merge of the sender's replica: at once if it is urgent, otherwise when idle.
    ///
    /// The response is `done`.
    case replicate(id: String, scope: CacheScope, bytes: Int64, isUrgent: Bool)
    /// The refusal is empty on success, and otherwise gives the reason.
    case done(refusal: String)
    /// A keepalive while the response is being prepared.
    case working

    private static let textBytesMax = TrackedMount.idBytesMax

    func encoded(about key: String) throws -> [UInt8] {
        var message = Peerbuild_Peer_V1_MountMessage()
        message.key = key
        switch self {
        case .find(let generation, let state, let lists):
            (message.find.generation, message.find.lists) = (Self.data(generation.encode), lists)
            if let state { message.find.stateNumber = state.number }
            if let idle = state?.idle { message.find.idle = Self.message(idle) }
        case .status(let status):
            message.status.generation = Self.data(status.generation.encode)
            message.status.vector = Self.data(status.vector.encode)
            message.status.failure = Self.cut(status.failure?.reason ?? "")
            message.status.permanent = status.failure?.isPermanent == true
            message.status.unfinished = status.hasUnfinishedFiles
            message.status.partialPaths = status.partialPaths.map { Data($0) }
            message.status.conflictingCommands = status.conflictingCommands.sorted()
            if let listing = status.listing {
                message.status.listing.active = listing.active.map(\.rawValue)
                message.status.listing.idle = listing.idle.map(\.rawValue)
                message.status.listing.version = Self.message(listing.version)
            }
        case .open(let generation, let vector):
            (message.open.generation, message.open.vector) = (generation, Self.data(vector.encode))
        case .snapshot(nil): message.noSnapshot = true
        case .snapshot(let snapshot?):
            message.snapshot.layer = PeerMessage.layer(snapshot.layer)
            message.snapshot.vector = Self.data(snapshot.vector.encode)
            message.snapshot.locked = snapshot.isLocked
        case .verify(let layer): message.verify = Data(layer.bytes)
        case .replicate(let id, let scope, let bytes, let isUrgent):
            message.replicate = .with { ($0.id, $0.bytes, $0.urgent) = (Self.cut(id), bytes, isUrgent) }
            message.replicate.scope = scope.path
        case .done(let refusal): message.done = Self.cut(refusal)
        case .working: message.working = true
        }
        return try message.serializedBytes()
    }

    static func decode(_ bytes: [UInt8]) throws -> (key: String, message: MountMessage) {
        let message = try Peerbuild_Peer_V1_MountMessage(serializedBytes: bytes)
        // The key becomes part of a path.
        guard Digest(hex: message.key) != nil else { throw PeerCallError.malformed("an invalid cache mount key") }
        return (message.key, try decode(message.kind))
    }

    private static func decode(_ kind: Peerbuild_Peer_V1_MountMessage.OneOf_Kind?) throws -> MountMessage {
        switch kind {
        case .find(let find):
            let idle = find.hasIdle ? try version(find.idle) : nil
            let state = find.stateNumber == 0 ? nil : HolderState(number: find.stateNumber, idle: idle)
            return .find(try read(find.generation, MountGeneration.init(from:)), state, lists: find.lists)
        case .status(let message):
            var status = MountStatus(generation: try read(message.generation, MountGeneration.init(from:)))
            status.vector = try read(message.vector, VersionVector.init(from:))
            (status.hasUnfinishedFiles, status.conflictingCommands) = (
                message.unfinished, Set(message.conflictingCommands)
            )
            status.partialPaths = message.partialPaths.prefix(MountStatus.partialPathsMax).map { [UInt8]($0) }
            if !message.failure.isEmpty {
                status.failure = .init(reason: cut(message.failure), isPermanent: message.permanent)
            }
            if message.hasListing {
                status.listing = MountListing(
                    active: message.listing.active.map { PeerID(rawValue: $0) },
                    idle: message.listing.idle.map { PeerID(rawValue: $0) },
                    version: try version(message.listing.version))
            }
            return .status(status)
        case .open(let open):
            return .open(generation: open.generation, beyond: try read(open.vector, VersionVector.init(from:)))
        case .noSnapshot: return .snapshot(nil)
        case .snapshot(let snapshot):
            let vector = try read(snapshot.vector, VersionVector.init(from:))
            return .snapshot(
                .init(layer: try PeerMessage.layer(snapshot.layer), vector: vector, isLocked: snapshot.locked))
        case .verify(let layer): return .verify(try PeerMessage.digest(layer))
        case .replicate(let offer) where (0...LayerDescriptor.bytesMax).contains(offer.bytes):
            return .replicate(
                id: cut(offer.id), scope: try PeerMessage.scope(offer.scope), bytes: offer.bytes, isUrgent: offer.urgent
            )
        case .done(let refusal): return .done(refusal: cut(refusal))
        case .working: return .working
        case .replicate, nil: throw PeerCallError.malformed("an invalid message about a cache mount")
        }
    }

    private static func message(_ version: MountVersion) -> Peerbuild_Peer_V1_MountMessage.Version {
        .with { ($0.generation, $0.vector) = (data(version.generation.encode), data(version.vector.encode)) }
    }

    private static func version(_ message: Peerbuild_Peer_V1_MountMessage.Version) throws -> MountVersion {
        MountVersion(
            generation: try read(message.generation, MountGeneration.init(from:)),
            vector: try read(message.vector, VersionVector.init(from:)))
    }

    private static func cut(_ text: String) -> String {
        String(decoding: text.utf8.prefix(textBytesMax), as: UTF8.self)
    }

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
