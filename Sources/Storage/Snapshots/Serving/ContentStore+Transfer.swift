package import ClusterModel
package import ContentStore
package import OCI
internal import Tasks
package import Transfer

extension ContentStore {
    /// Sends a blob to a peer that pulls it, as long as that takes what it is sent.
    ///
    /// - Throws: `TransferError.idle`, what the stream throws, `ContentStoreError`.
    package func serveBlob(
        _ digest: Digest, on stream: any PeerStream, limits: TransferLimits = TransferLimits()
    ) async throws {
        let reader: BlobReader
        do { reader = try self.reader(of: digest) } catch {
            try await stream.send(TransferMessage.failure("\(error)").encoded())
            await stream.finish()
            throw error
        }
        try await withStallGuard(on: stream, limits.whileServing, failure: .idle(limits.servingIdleTimeout)) { reportProgress in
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

    /// Fetches a blob from a peer, whole and verified or not at all; durable when this returns.
    ///
    /// Harmless when it is here.
    ///
    /// Without `waits` a peer that serves others first is not waited for. `counting` is told the bytes as they come.
    /// - Throws: `TransferError`, `.busy` instead of waiting, what the stream throws, `ContentStoreError`.
    package func pullBlob(
        _ digest: Digest, from stream: any PeerStream, waitsIfBusy: Bool = true, limits: TransferLimits = TransferLimits(),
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
                var messages = HolderMessageReader(stream, waitsIfBusy: waitsIfBusy)
                while let (message, count) = try await messages.next({ reportProgress(.waiting) }) {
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
