package import ClusterModel
package import ContentStore
package import OCI
internal import Tasks
package import Transfer

extension ContentStore {
    /// Sends a blob to a peer, with an idle timeout.
    ///
    /// - Throws: `TransferError.idle`; the stream's errors; `ContentStoreError`.
    package func serveBlob(
        _ digest: Digest, on stream: any PeerStream, limits: TransferLimits = TransferLimits()
    ) async throws {
        let reader: BlobReader
        do { reader = try self.reader(of: digest) } catch {
            try await stream.send(TransferMessage.failure("\(error)").encoded())
            await stream.finish()
            throw error
        }
        try await withStallGuard(on: stream, limits.whileServing, failure: .idle(limits.servingIdleTimeout)) {
            reportProgress in
            var position: Int64 = 0
            repeat {
                let bytes = try reader.bytes(at: position, count: TransferMessage.payloadBytesMax)
                let message = position == 0 ? TransferMessage.head(total: reader.size, bytes[...]) : .part(bytes[...])
                try await stream.send(message.encoded())
                reportProgress(.answer)
                position += Int64(bytes.count)
            } while position < reader.size
        }
        await stream.finish()
    }

    /// Pulls and verifies a blob atomically, unless it exists; it is durable when the call returns.
    ///
    /// `waitsIfBusy` controls whether to wait for a busy peer. `counting` receives the byte counts as they arrive.
    ///
    /// - Throws: `TransferError`, with `.busy` instead of waiting; the stream's errors; `ContentStoreError`.
    package func pullBlob(
        _ digest: Digest, from stream: any PeerStream, waitsIfBusy: Bool = true,
        limits: TransferLimits = TransferLimits(),
        counting: @escaping @Sendable (Int64) -> Void = { _ in }
    ) async throws {
        guard !contains(digest) else {
            stream.reset()
            return
        }
        do {
            await stream.finish()
            let writer = try ingest()
            try await withStallGuard(on: stream, limits, failure: .stalled(limits)) { reportProgress -> Void in
                var pull = BlobPull(digest)
                var messages = HolderMessageReader(stream, waitsIfBusy: waitsIfBusy, reportProgress)
                while let (message, count) = try await messages.next() {
                    let (bytes, isLast) = try pull.receive(message)
                    reportProgress(.part(bytes: count))
                    try writer.write(bytes)
                    counting(Int64(bytes.count))
                    if isLast { return }
                }
                throw TransferError.endedEarly
            }
            try await BlockingThread.runPooled { _ = try writer.commit(expected: digest) }
        } catch {
            stream.reset()
            throw error
        }
    }
}
