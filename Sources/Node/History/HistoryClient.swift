internal import ClusterModel
internal import ContentStore
internal import Foundation
internal import Gossip
internal import Logging
internal import OCI
internal import Cluster
internal import Interfaces
internal import SwiftProtobuf

typealias HistoryRequest = Peerbuild_Peer_V1_HistoryRequest
typealias HistoryResponse = Peerbuild_Peer_V1_HistoryResponse

/// The client side of the `history` service.
struct HistoryClient: Sendable {
    /// A node that does not answer in this time has nothing to say: clients wait for the slowest.
    static let responseTimeout = Duration.seconds(3)
    /// For a copy with all its blobs.
    static let replicationTimeout = Duration.seconds(120)
    /// What a build leaves behind at most; its log is what is long, and a build's own log is bounded far below.
    static let replicaBytesMax: Int64 = 256 << 20
    /// Nodes that are asked where they listen for clients, and addresses that count of each.
    static let coordinatorsMax = 8

    /// The maximum number of build references in one request.
    static let referencesMax = 64
    /// The maximum number of blob or log bytes in one message.
    static let chunkBytesMax = PeerStreamLimits.messageBytesMax - 16

    let dialer: any PeerDialer
    let logger: Logger

    /// What a node knows of all builds; `outlines` is nil when that is still what `mark` stands for.
    struct Answer: Sendable {
        var mark: UInt64
        var outlines: [HistoryEntry]?
    }

    /// The answer of each live node that gives one; `marks` are those of earlier answers.
    func outlines(since marks: [PeerID: UInt64]) async -> [(peer: PeerID, answer: Answer)] {
        await callAll { peer, stream in
            // 0 is no mark.
            let known = marks[peer] ?? 0
            try await stream.send(HistoryRequest.with { $0.outlines = known })
            let mark = try await stream.receive(HistoryResponse.self).mark
            guard mark != known else { return Answer(mark: mark) }
            return Answer(
                mark: mark, outlines: try await Self.entries(on: stream, atMost: HistoryLimits.entriesMax * 2))
        }
    }

    /// What each live node has of at most `referencesMax` references.
    func entries(of references: [String]) async -> [(peer: PeerID, answer: [HistoryEntry])] {
        await callAll { _, stream in
            try await stream.send(HistoryRequest.with { $0.entries.references = references })
            return try await Self.entries(on: stream, atMost: references.count)
        }
    }

    private static func entries(on stream: any PeerStream, atMost count: Int) async throws -> [HistoryEntry] {
        var entries: [HistoryEntry] = []
        while let message = try await stream.receive() {
            entries += HistoryEntry.entries(in: try HistoryResponse(serializedBytes: message))
            guard entries.count <= count else { throw PeerCallError.malformed("more than \(count) build records") }
        }
        return entries
    }

    /// Whether a live node knows the reference, after all have done what `request` says.
    func change(_ request: HistoryRequest.OneOf_Request) async -> Bool {
        await callAll { _, stream in
            try await stream.send(HistoryRequest.with { $0.request = request })
            return try await stream.receive(HistoryResponse.self).found
        }.contains { $0.answer }
    }

    /// The length of a blob and a node that has it.
    func find(_ blob: Digest) async -> (size: Int64, holder: PeerID)? {
        let answers = await callAll { _, stream in
            try await Self.piece(of: blob, from: 0, count: 0, on: stream).size
        }
        return answers.first.map { ($0.answer, $0.peer) }
    }

    /// A part of a blob of another node; its bytes are not checked before the client has all of them.
    func read(_ blob: Digest, from offset: Int64, count: Int, at peer: PeerID) async throws -> [UInt8] {
        try await dialer.withStream(.history, to: peer, timeout: Self.responseTimeout) { stream in
            try await Self.piece(of: blob, from: offset, count: count, on: stream).bytes
        }
    }

    private static func piece(
        of blob: Digest, from offset: Int64, count: Int, on stream: any PeerStream
    ) async throws -> (size: Int64, bytes: [UInt8]) {
        let count = min(count, Self.chunkBytesMax)
        try await stream.send(
            HistoryRequest.with {
                $0.read = .with { ($0.digest, $0.offset, $0.count) = (Data(blob.bytes), max(0, offset), Int64(count)) }
            })
        let response = try await stream.receive(HistoryResponse.self)
        guard response.size >= 0, response.data.count <= count else {
            throw PeerCallError.malformed("a part of a blob with a wrong length")
        }
        return (response.size, [UInt8](response.data))
    }

    /// Gives a record with its blobs to another node.
    func replicate(_ entry: HistoryEntry, from blobs: ContentStore, to peer: PeerID) async throws {
        try await dialer.withStream(.history, to: peer, priority: .prefetch, timeout: Self.replicationTimeout) { stream in
            try await stream.send(HistoryRequest.with { $0.store = Data(entry.encoded()) })
            for blob in entry.blobs {
                let reader = try blobs.reader(of: blob.digest)
                var offset: Int64 = 0
                while offset < blob.size {
                    let piece = try reader.bytes(at: offset, count: Self.chunkBytesMax)
                    guard !piece.isEmpty else { throw PeerCallError.malformed("a blob that ended early") }
                    try await stream.send(piece)
                    offset += Int64(piece.count)
                }
            }
            _ = try await stream.receive(HistoryResponse.self)
        }
    }

    /// Writes the log of a build that another node leads, until the build has ended; the link's pings limit the wait.
    func follow(_ reference: String, created: Int64, _ write: RunningBuilds.LogWriter) async throws {
        let answers = await entries(of: [reference])
        let coordinator = answers.first { $0.answer.contains { $0.created == created && $0.completed == nil } }
        guard let coordinator else { throw PeerCallError.ended }
        try await dialer.withStream(.history, to: coordinator.peer) { stream in
            try await stream.send(
                HistoryRequest.with { $0.follow = .with { ($0.reference, $0.time) = (reference, created) } })
            while let piece = try await stream.receive() {
                guard !piece.isEmpty else { return }
                try await write(piece)
            }
            throw PeerCallError.ended
        }
    }

    /// Where some nodes in service listen for clients; each call chooses others, so that builds spread.
    func clientAddresses() async -> [(id: String, address: String)] {
        let members = Array(dialer.livePeers.filter { !$0.load.isDraining }.shuffled().prefix(Self.coordinatorsMax))
        let answers = await callAll(members) { _, stream -> [String] in
            try await stream.send(HistoryRequest.with { $0.addresses = true })
            return try await stream.receive(HistoryResponse.self).addresses.prefix(Self.coordinatorsMax).map {
                String(decoding: $0.utf8.prefix(HistoryEntry.referenceBytesMax * 2), as: UTF8.self)
            }
        }
        return members.flatMap { member in
            (answers.first { $0.peer == member.id }?.answer ?? []).map {
                ("\(member.id)", Self.address($0, on: member.metadata.address.host))
            }
        }
    }

    /// A listener's address, with `host` in place of one that means all interfaces.
    static func address(_ text: String, on host: String) -> String {
        guard let all = ["tcp://0.0.0.0:", "tcp://[::]:"].first(where: text.hasPrefix) else { return text }
        return "tcp://\(host.contains(":") ? "[\(host)]" : host):" + text.dropFirst(all.count)
    }

    // MARK: Calls

    /// The answers of the live nodes that have one, or of some `members`, in the order of their coming.
    private func callAll<Answer: Sendable>(
        _ members: [Member]? = nil,
        _ body: @escaping @Sendable (PeerID, any PeerStream) async throws -> Answer
    ) async -> [(peer: PeerID, answer: Answer)] {
        await withTaskGroup(of: (PeerID, Answer)?.self) { group in
            for member in members ?? dialer.livePeers {
                group.addTask {
                    do {
                        let answer = try await dialer.withStream(.history, to: member.id, timeout: Self.responseTimeout) {
                            try await body(member.id, $0)
                        }
                        return (member.id, answer)
                    } catch {
                        logger.debug(
                            "a history call to a peer failed",
                            metadata: ["node": "\(dialer.name(of: member.id))", "error": "\(error)"])
                        return nil
                    }
                }
            }
            var answers: [(peer: PeerID, answer: Answer)] = []
            for await answer in group { if let answer { answers.append(answer) } }
            return answers
        }
    }
}
