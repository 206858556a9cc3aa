internal import Cluster
internal import ClusterModel
internal import ContentStore
internal import Foundation
internal import Gossip
internal import Interfaces
internal import OCI
internal import SwiftProtobuf

typealias HistoryRequest = Peerbuild_Peer_V1_HistoryRequest
typealias HistoryResponse = Peerbuild_Peer_V1_HistoryResponse

/// The client side of the `history` service.
struct HistoryClient: Sendable {
    /// The timeout for a peer's response; it is short because clients wait for the slowest peer that is not silent.
    static let responseTimeout = Duration.seconds(3)
    /// The timeout for replicating a record with all its blobs.
    static let replicationTimeout = Duration.seconds(120)
    /// The maximum size of a record's blobs.
    ///
    /// The log is the largest of them, and its own limit is far lower.
    static let replicaBytesMax: Int64 = 256 << 20
    /// The maximum number of nodes that are asked for their client addresses, and of addresses per node.
    static let coordinatorsMax = 8

    /// The maximum number of build references in one request.
    static let referencesMax = 64
    /// The maximum number of blob or log bytes in one message.
    static let chunkBytesMax = PeerStreamLimits.messageBytesMax - 16

    let dialer: any PeerDialer

    /// A node's summaries of all builds; `outlines` is nil if they have not changed since `mark`.
    struct Answer: Sendable {
        var mark: UInt64
        var outlines: [HistoryEntry]?
    }

    /// Returns the summaries of each live node that responds; `marks` are those of its earlier responses.
    func outlines(since marks: [PeerID: UInt64]) async -> [(peer: PeerID, answer: Answer)] {
        await callAll { peer, stream in
            // No node has the mark 0.
            let known = marks[peer] ?? 0
            try await stream.send(HistoryRequest.with { $0.outlines = known })
            let mark = try await stream.receive(HistoryResponse.self).mark
            guard mark != known else { return Answer(mark: mark) }
            return Answer(
                mark: mark, outlines: try await Self.entries(on: stream, atMost: HistoryLimits.entriesMax * 2))
        }
    }

    /// Returns the entries for at most `referencesMax` references, of each live node or of the given `peers`.
    func entries(
        of references: [String], at peers: [PeerID]? = nil
    ) async -> [(peer: PeerID, answer: [HistoryEntry])] {
        await callAll(peers) { _, stream in
            try await stream.send(HistoryRequest.with { $0.entries.references = references })
            return try await Self.entries(on: stream, atMost: references.count)
        }
    }

    /// Reserves a build's reference at these peers, and returns what each that has answered knew of it before.
    func reserve(_ build: HistoryEntry, at peers: [PeerID]) async -> [[HistoryEntry]] {
        let request = HistoryRequest.with {
            $0.scope = build.scope.path
            $0.reserve = Self.message(build.reference, created: build.created)
        }
        return await dialer.ask(
            peers, .history, timeout: Self.responseTimeout, silenceTimeout: PeerClient.silenceTimeout
        ) { _, stream in
            try await stream.send(request)
            return try await Self.entries(on: stream, atMost: 2)
        }.map(\.answer)
    }

    static func entries(on stream: any PeerStream, atMost count: Int) async throws -> [HistoryEntry] {
        var entries: [HistoryEntry] = []
        while let message = try await stream.receive() {
            entries += HistoryEntry.entries(in: try HistoryResponse(serializedBytes: message))
            guard entries.count <= count else { throw PeerCallError.malformed("more than \(count) build records") }
        }
        return entries
    }

    /// Sends `request` to all live nodes, and returns whether any of them knew the reference.
    func change(
        _ request: HistoryRequest.OneOf_Request, in scope: CacheScope = .root, reason: String = ""
    ) async -> Bool {
        await callAll { _, stream in
            try await stream.send(
                HistoryRequest.with {
                    $0.request = request
                    $0.scope = scope.path
                    $0.reason = reason
                })
            return try await stream.receive(HistoryResponse.self).found
        }.contains { $0.answer }
    }

    /// Returns the size of a blob and a node that has it.
    func find(_ blob: Digest) async -> (size: Int64, holder: PeerID)? {
        let answers = await callAll { _, stream in
            try await Self.piece(of: blob, from: 0, count: 0, on: stream).size
        }
        return answers.first.map { ($0.answer, $0.peer) }
    }

    /// Reads a part of a peer's blob.
    ///
    /// The bytes are verified only when the client has all of them.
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
                $0.read = .with {
                    $0.digest = Data(blob.bytes)
                    $0.offset = max(0, offset)
                    $0.count = Int64(count)
                }
            })
        let response = try await stream.receive(HistoryResponse.self)
        guard response.size >= 0, response.data.count <= count else {
            throw PeerCallError.malformed("a part of a blob with a wrong length")
        }
        return (response.size, [UInt8](response.data))
    }

    /// Replicates a record with its blobs to a peer.
    func replicate(_ entry: HistoryEntry, from blobs: ContentStore, to peer: PeerID) async throws {
        try await dialer.withStream(.history, to: peer, priority: .prefetch, timeout: Self.replicationTimeout) {
            stream in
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

    /// Streams the log of a build that another node coordinates until the build ends; the link's pings bound the wait.
    func follow(_ reference: String, created: Int64, _ write: RunningBuilds.LogWriter) async throws {
        let answers = await entries(of: [reference])
        let coordinator = answers.first { $0.answer.contains { $0.created == created && $0.completed == nil } }
        guard let coordinator else { throw PeerCallError.ended }
        try await dialer.withStream(.history, to: coordinator.peer) { stream in
            try await stream.send(HistoryRequest.with { $0.follow = Self.message(reference, created: created) })
            while let piece = try await stream.receive() {
                guard !piece.isEmpty else { return }
                try await write(piece)
            }
            throw PeerCallError.ended
        }
    }

    /// Returns the report of a build that another node coordinates; nil if none answers with one.
    func report(of reference: String, created: Int64) async -> [UInt8]? {
        let answers = await dialer.ask(dialer.livePeerIDs, .buildReport, timeout: Self.responseTimeout) { _, stream in
            try await stream.send(Self.message(reference, created: created))
            var report: [UInt8] = []
            while let piece = try await stream.receive() {
                report += piece
                guard report.count <= Self.replicaBytesMax else { throw PeerCallError.malformed("too large a report") }
            }
            return report
        }
        return answers.map(\.answer).first { !$0.isEmpty }
    }

    /// Returns the client addresses of some nodes that are not draining, chosen at random so that builds spread.
    func clientAddresses() async -> [(id: String, address: String)] {
        let candidates = dialer.livePeers.filter { !$0.load.isDraining && dialer.mayGetCredentials($0.id) }
        let members = Array(candidates.shuffled().prefix(Self.coordinatorsMax))
        let answers = await callAll(members.map(\.id)) { _, stream -> [String] in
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

    /// Replaces a wildcard host in a listener's address with `host`.
    static func address(_ text: String, on host: String) -> String {
        guard let all = ["tcp://0.0.0.0:", "tcp://[::]:"].first(where: text.hasPrefix) else { return text }
        return "tcp://\(host.contains(":") ? "[\(host)]" : host):" + text.dropFirst(all.count)
    }

    // MARK: Calls

    /// Returns the message that identifies a build.
    private static func message(_ reference: String, created: Int64) -> HistoryRequest.Build {
        .with {
            $0.reference = reference
            $0.time = created
        }
    }

    /// Calls all live nodes or the given `peers`, and returns the successful answers.
    private func callAll<Answer: Sendable>(
        _ peers: [PeerID]? = nil, _ body: @escaping @Sendable (PeerID, any PeerStream) async throws -> Answer
    ) async -> [(peer: PeerID, answer: Answer)] {
        await dialer.ask(peers ?? dialer.livePeerIDs, .history, timeout: Self.responseTimeout, body)
    }
}
