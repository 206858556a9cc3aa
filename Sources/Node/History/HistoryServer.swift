package import ClusterModel
internal import ContentStore
internal import OCI
internal import Cluster
internal import Interfaces
internal import Tasks

/// Answers what other nodes ask about the history; only from what is here, so that no question goes in circles.
package struct HistoryServer: Sendable {
    /// Longest time between two messages of a copy.
    static let silenceLimit = Duration.seconds(30)

    let store: HistoryStore
    let own: LocalCoordinator

    /// Serves one request.
    ///
    /// - Throws: when the peer sends what no node would, or the disk fails.
    package func serve(_ stream: any PeerStream) async throws {
        switch try HistoryRequest(decoding: try await next(on: stream)) {
        case .outlines(let known):
            // Before the list: what changes meanwhile is sent again next time.
            let mark = store.mark
            var answer = ByteWriter(capacity: 8)
            answer.append(mark)
            try await stream.send(answer.bytes)
            if mark != known { try await send(store.outlines(), on: stream) }
        case .entries(let references): try await send(references.compactMap(store.entry(of:)), on: stream)
        case .store(let entry):
            try await take(entry, from: stream)
            try await stream.send([1])
        case .read(let digest, let offset, let count):
            // A damaged blob is deleted, and then not found.
            if offset == 0 { _ = try await store.blobs.hasIntact(digest) }
            let reader = try store.blobs.reader(of: digest)
            var answer = ByteWriter(capacity: count + 8)
            answer.append(UInt64(reader.size))
            answer.append(contentsOf: try reader.bytes(at: offset, count: count))
            try await stream.send(answer.bytes)
        case .delete(let reference, let time):
            try await stream.send([try store.delete(reference, at: time) ? 1 : 0])
        case .pin(let reference, let isPinned):
            try await stream.send([try store.pin(reference, isPinned) ? 1 : 0])
        case .follow(let reference, let created): try await send(logOf: reference, created: created, on: stream)
        case .cancel(let reference):
            try await own.builds.outcome?.get().cancel(reference)
            try await stream.send([1])
        case .stopOrphans(let reference): try await stream.send([own.stopOrphans(reference) ? 1 : 0])
        case .addresses:
            for address in try own.addresses.outcome?.get() ?? [] { try await stream.send(Array(address.utf8)) }
        }
        await stream.finish()
    }

    private func send(logOf reference: String, created: Int64, on stream: any PeerStream) async throws {
        guard let builds = try own.builds.outcome?.get() else { throw PeerCallError.ended }
        try await withThrowingTaskGroup(of: Void.self) { group in
            defer { group.cancelAll() }
            group.addTask {
                try await builds.follow(reference, created: created) { log in
                    for start in stride(from: 0, to: log.count, by: HistoryRequest.pieceBytesMax) {
                        try await stream.send(Array(log[start...].prefix(HistoryRequest.pieceBytesMax)))
                    }
                }
                try await stream.send([])
                await stream.finish()
            }
            // The peer says nothing more: an end or a reset means that its client has left.
            group.addTask { _ = try await stream.receive() }
            try await group.next()
        }
    }

    private func send(_ entries: [HistoryEntry], on stream: any PeerStream) async throws {
        for message in HistoryEntry.messages(of: entries) { try await stream.send(message) }
    }

    private func next(on stream: any PeerStream) async throws -> [UInt8] {
        let silent = PeerCallError.malformed("nothing for \(Self.silenceLimit)")
        let message = try await withTimeLimit(Self.silenceLimit, orThrow: silent) { try await stream.receive() }
        guard let message else { throw PeerCallError.ended }
        return message
    }

    private func take(_ entry: HistoryEntry, from stream: any PeerStream) async throws {
        let bytes = entry.blobs.reduce(Int64(0)) { $0.addingReportingOverflow($1.size).partialValue }
        guard entry.completed != nil, !entry.isDeleted,
            entry.blobs.allSatisfy({ $0.size <= HistoryPeers.copyBytesMax }),
            (0...HistoryPeers.copyBytesMax).contains(bytes)
        else { throw PeerCallError.malformed("a build record of \(bytes) bytes that nobody copies") }
        guard try await receive(entry, from: stream) else { return }
        try await BlockingThread.runPooled { [store] in store.secure(entry) }
    }

    /// Stores an entry with the blobs that follow it; false when there is a later word on its reference.
    private func receive(_ entry: HistoryEntry, from stream: any PeerStream) async throws -> Bool {
        let use = store.blobs.use()
        defer {
            use.end()
            store.removeUnwanted([entry])
        }
        for blob in entry.blobs {
            let writer = try store.blobs.ingest()
            while writer.written < blob.size {
                let piece = try await next(on: stream)
                guard !piece.isEmpty, writer.written + Int64(piece.count) <= blob.size else {
                    throw PeerCallError.malformed("a blob of another length")
                }
                try writer.write(piece)
            }
            try writer.commit(expected: blob.digest)
        }
        return try store.store(entry)
    }
}
