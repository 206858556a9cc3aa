internal import Admission
internal import Authorization
package import Cluster
internal import ClusterModel
internal import ContentStore
internal import Foundation
internal import Interfaces
internal import OCI
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

extension PeerService {
    /// Queries and replicates build records.
    package static let history = Self("history")
    /// Sends the report of a running build, in pieces.
    static let buildReport = Self("build-report")
}

/// The server side of the `history` service.
///
/// It answers only from the local store, so requests never loop.
final class HistoryServer: Sendable {
    /// The maximum time between two messages of a call.
    static let idleTimeout = Duration.seconds(30)
    private static let reasonBytesMax = 1_024

    let store: HistoryStore
    let own: LocalCoordinator
    /// By reference, the node that this one has sent the record to, received it from, or found it at.
    let replicaNodes = Mutex<[String: PeerID]>([:])
    let reservations = Mutex(ReferenceReservations())

    init(store: HistoryStore, own: LocalCoordinator) {
        self.store = store
        self.own = own
    }

    /// Reserves a build's reference, and returns the summaries of this node's record and earlier reservation for it.
    func reserve(_ build: HistoryEntry) -> [HistoryEntry] {
        let account = store.limits.scopes.current.account(of: build.scope)
        let earlier = reservations.withLock { $0.reserve(build, of: account, at: SystemClock().elapsed) }
        return [store.entry(of: build.reference)?.outline, earlier].compactMap(\.self)
    }

    /// Serves one request; throws if it is invalid or the disk fails.
    func serve(_ stream: any PeerStream, from peer: PeerID) async throws {
        var response = HistoryResponse()
        let message = try await stream.receive(HistoryRequest.self, timeout: Self.idleTimeout)
        let scope = try PeerMessage.scope(message.scope)
        switch message.request {
        case .outlines(let known):
            // Read before the list, so that a concurrent change is sent again next time.
            response.mark = store.mark
            try await stream.send(response)
            return try await send(response.mark == known ? [] : store.outlines(), on: stream)
        case .entries(let query) where query.references.count <= HistoryClient.referencesMax:
            return try await send(query.references.compactMap(store.entry(of:)), on: stream)
        case .follow(let build): return try await send(logOf: build.reference, created: build.time, on: stream)
        case .reserve(let build):
            let reference = try PeerMessage.text(build.reference, bytesMax: HistoryEntry.referenceBytesMax)
            var entry = HistoryEntry(reference: reference, created: max(0, build.time))
            entry.scope = scope
            return try await send(reserve(entry), on: stream)
        case .store(let bytes):
            let entry = try HistoryEntry(decoding: [UInt8](bytes))
            replicaNodes.withLock { $0[entry.reference] = peer }
            try await storeReplica(entry, from: stream)
        case .read(let read) where read.offset >= 0 && (0...Int64(HistoryClient.chunkBytesMax)).contains(read.count):
            let digest = try PeerMessage.digest(read.digest)
            // This deletes a corrupt blob, so that the read fails.
            if read.offset == 0 { _ = try await store.blobs.hasIntact(digest) }
            let reader = try store.blobs.reader(of: digest)
            response.size = reader.size
            response.data = Data(try reader.bytes(at: read.offset, count: Int(read.count)))
        case .delete(let build):
            let reference = try PeerMessage.text(build.reference, bytesMax: HistoryEntry.referenceBytesMax)
            response.found = try store.delete(reference, in: scope, at: max(0, build.time))
        case .pin(let reference): response.found = try store.pin(reference, true)
        case .unpin(let reference): response.found = try store.pin(reference, false)
        case .cancel(let reference):
            let reason = try PeerMessage.text(message.reason, bytesMax: Self.reasonBytesMax)
            response.found = await own.builds?.cancel(reference, in: scope, reason: reason) == true
        case .addresses: response.addresses = try own.addresses.outcome?.get() ?? []
        case .entries, .read, nil: throw PeerCallError.malformed("an invalid history request")
        }
        try await stream.send(response)
        await stream.finish()
    }

    /// Serves one call of the `buildReport` service; only the build's coordinator sends anything.
    func sendReport(on stream: any PeerStream) async throws {
        let build = try await stream.receive(HistoryRequest.Build.self, timeout: Self.idleTimeout)
        try await Self.send(
            pieces: await own.builds?.report(of: build.reference, created: build.time) ?? [], on: stream)
        await stream.finish()
    }

    private static func send(pieces bytes: [UInt8], on stream: any PeerStream) async throws {
        for start in stride(from: 0, to: bytes.count, by: HistoryClient.chunkBytesMax) {
            try await stream.send(Array(bytes[start...].prefix(HistoryClient.chunkBytesMax)))
        }
    }

    private func send(logOf reference: String, created: Int64, on stream: any PeerStream) async throws {
        guard let builds = own.builds else { throw PeerCallError.ended }
        try await firstToEnd {
            try await builds.follow(reference, created: created) { try await Self.send(pieces: $0, on: stream) }
            try await stream.send([])
            await stream.finish()
        } or: {
            // The peer sends nothing more; an end or a reset means that its client has disconnected.
            _ = try await stream.receive()
        }
        await stream.finish()
    }

    private func send(_ entries: [HistoryEntry], on stream: any PeerStream) async throws {
        for response in HistoryEntry.responses(of: entries) { try await stream.send(response) }
        await stream.finish()
    }

    private func storeReplica(_ entry: HistoryEntry, from stream: any PeerStream) async throws {
        let bytes = entry.blobs.reduce(Int64(0)) { $0.addingReportingOverflow($1.size).partialValue }
        guard entry.completed != nil, !entry.isDeleted,
            entry.blobs.allSatisfy({ $0.size <= HistoryClient.replicaBytesMax }),
            (0...HistoryClient.replicaBytesMax).contains(bytes)
        else {
            throw PeerCallError.malformed("a build record of \(bytes) bytes that is unfinished, deleted or too large")
        }
        guard try await receive(entry, from: stream) else { return }
        try await BlockingThread.runPooled { [store] in store.secure(entry) }
    }

    /// Stores an entry with the blobs that follow it; returns false if a newer entry has its reference.
    private func receive(_ entry: HistoryEntry, from stream: any PeerStream) async throws -> Bool {
        let use = store.blobs.lease()
        defer {
            use.end()
            store.removeUnwanted([entry])
        }
        for blob in entry.blobs {
            let writer = try store.blobs.ingest()
            while writer.written < blob.size {
                let piece = try await stream.receiveBytes(timeout: Self.idleTimeout)
                guard !piece.isEmpty, writer.written + Int64(piece.count) <= blob.size else {
                    throw PeerCallError.malformed("a blob with a wrong length")
                }
                try writer.write(piece)
            }
            try writer.commit(expected: blob.digest)
        }
        return try store.store(entry)
    }
}
